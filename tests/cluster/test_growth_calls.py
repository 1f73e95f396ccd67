"""Operators' calls about new sets, on a running node."""

import pytest
import trio

from tests.cluster.test_drive_changes import Machine
from tests.objects.local_store import noise, put_request, read_all

pytestmark = pytest.mark.slow


async def test_a_set_is_removed_and_its_drives_form_one_with_another_code(tmp_path):
    machine = Machine(tmp_path, drives=2)  # 1+1
    async with machine.running():
        store = machine.node.store
        bucket = await store.create_bucket("old", owner="o", attributes=b"")
        for number in range(3, 8):
            machine.directory(number).mkdir()
            await machine.tell("/drive/add", directory=str(machine.directory(number)))
        assert (await machine.tell("/layout/apply"))["sets"] == 2
        for names, status, why in (
            ("0", 400, "in use"),
            ("1 9", 404, "layout show"),
            ("", 400, "length >= 1"),
        ):
            found, content = await machine.call("POST", "/layout/remove", names=names.split())
            assert (found, why in content["error"]) == (status, True)
        assert (await machine.tell("/layout/remove", names=["1"]))["removed"] == [1]
        assert [row["set"] for row in (await machine.ask("/cluster/status"))["sets"]] == [0, 2]
        assert (await machine.tell("/layout/remove", names=["pool-2"]))["removed"] == [2]
        status, content = await machine.call("POST", "/layout/auto", auto_grow=True)
        assert (status, "layout apply" in content["error"]) == (400, True)
        assert not (await machine.tell("/layout/auto", auto_grow=False))["auto_grow"]
    async with machine.running():
        store = machine.node.store
        assert [row["state"] for row in await machine.ask("/drives")].count("free") == 5
        assert (await machine.call("POST", "/layout/apply", erasure="2+3"))[0] == 400
        assert (await machine.tell("/layout/apply", erasure="3+2"))["sets"] == 1
        with trio.fail_after(60):
            part = None
            while part is None or part.set_id == 0:
                (part,) = (await store.put(bucket, b"key", put_request(noise(70_000)))).parts
        assert (part.set_id, part.k, part.m) == (3, 3, 2)
        assert (await machine.ask("/cluster/status"))["code"] == "1+1, 3+2"
        assert (await machine.call("POST", "/layout/remove", names=["3"]))[0] == 400
        machine.pull(3)
        new = await machine.tell("/drive/replace", old=str(machine.directory(3)))
        await machine.wait_for_vote(new["drive"])
        machine.pull(4, put_in=False)
        assert await read_all(store, bucket, b"key") == noise(70_000)

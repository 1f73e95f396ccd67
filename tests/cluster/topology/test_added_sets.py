"""A running node serves and repairs a set that version 1.0 has added."""

import pytest

from cluster.erasure.profile import Profile
from tests.support.node.node_in_process import Machine
from tests.support.objects.local_store import noise, put_request, read_all
from tests.support.version_1 import move_body

pytestmark = pytest.mark.slow


async def test_a_body_in_a_set_with_another_code_survives_a_restart_and_a_replacement(tmp_path):
    machine = Machine(tmp_path, drives=2)  # 1+1
    async with machine.running():
        store = machine.node.store
        bucket = await store.create_bucket("old", owner="o", attributes=b"")
        for number in range(3, 8):
            machine.directory(number).mkdir()
            await machine.tell("/drive/add", directory=str(machine.directory(number)))
        await machine.add_set(Profile(3, 2))
        version = await store.put(bucket, b"key", put_request(noise(70_000)))
        await move_body(store.context, store.context.key_ref(bucket, b"key"), version, 1)
    async with machine.running():
        store = machine.node.store
        (part,) = (await store.get(bucket, b"key")).version.parts
        assert (part.set_id, part.k, part.m) == (1, 3, 2)
        assert (await machine.ask("/cluster/status"))["code"] == "1+1, 3+2"
        machine.pull(3)
        new = await machine.tell("/drive/replace", old=str(machine.directory(3)))
        await machine.wait_for_vote(new["drive"])
        machine.pull(4, put_in=False)
        assert await read_all(store, bucket, b"key") == noise(70_000)

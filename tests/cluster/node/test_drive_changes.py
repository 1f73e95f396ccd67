"""Tests the effects and the refusals of admin operations on the drives of a running node."""

import json
from pathlib import Path

import pytest
import trio

from cluster.admin.index_renewal import IndexRenewal
from cluster.admin.service import AdminService
from cluster.rpc.messages import Forward
from tests.support.e2e.node import lose_directory
from tests.support.node.admin_calls import OPERATIONS
from tests.support.node.node_in_process import Machine
from tests.support.objects.local_store import noise, put_request, read_all

pytestmark = pytest.mark.slow


@pytest.fixture
def machine(tmp_path):
    return Machine(tmp_path)


async def wait_until_removed(machine, drive):
    """Waits until the node's record lacks a replaced drive, which it keeps until the rebuild has ended."""
    record = machine.root / "state" / "node.json"
    with trio.fail_after(90):
        while drive in record.read_text():  # noqa: ASYNC110 - nothing announces it
            await trio.sleep(0.1)


@pytest.mark.long
async def test_an_empty_disk_replaces_a_dead_one_even_across_a_restart(machine):
    async with machine.running():
        bucket = await machine.node.store.create_bucket("kept", owner="o", attributes=b"")
        for key in (b"small", b"large"):
            await machine.node.store.put(
                bucket, key, put_request(noise(100 if key == b"small" else 100_000))
            )
        old = (await machine.ask("/drives"))[2]
        assert (old["path"], old["state"], old["set"], old["position"]) == (
            str(machine.directory(3)), "active", 0, 2,
        )  # fmt: skip
        machine.pull(3)
        (planned,) = (await machine.ask("/drive/replace", old=str(machine.directory(3))))["planned"]
        assert planned["directory"] == str(machine.directory(3))
        assert (planned["tolerates_drives"], planned["tolerates_drives_then"]) == (1, 2)
        done = await machine.tell("/drive/replace", old=str(machine.directory(3)))
        assert (done["old"], done["set"], done["position"]) == (old["drive"], 0, 2)
    async with machine.running():
        await machine.wait_for_vote(done["drive"])
        await wait_until_removed(machine, old["drive"])
        assert all(row["drive"] != old["drive"] for row in await machine.ask("/drives"))
        # Without two others, reads need the records of the new drive.
        machine.pull(1, put_in=False)
        machine.pull(2, put_in=False)
        assert await read_all(machine.node.store, bucket, b"small") == noise(100)


@pytest.mark.long
async def test_a_drive_with_a_damaged_index_gets_a_new_identity_and_keeps_its_shards(machine):
    async with machine.running():
        bucket = await machine.node.store.create_bucket("kept", owner="o", attributes=b"")
        for key, size in ((b"small", 100), (b"large", 100_000)):
            await machine.node.store.put(bucket, key, put_request(noise(size)))
        await machine.wait_for_shards("kept", "large")
        old = (await machine.ask("/drives"))[2]
    (shard,) = (machine.directory(3) / "shards").glob("*/*")
    written = shard.stat()
    damage_pages(machine.directory(3) / "meta.db")
    async with machine.running(), trio.open_nursery() as nursery:
        events = []
        nursery.start_soon(IndexRenewal(machine.node, events.append).run)
        with trio.fail_after(90):
            while not events:  # noqa: ASYNC110 - as an operator does
                await trio.sleep(0.1)
            while not (await machine.row(events[0].drive.hex()))["is_complete"]:  # noqa: ASYNC110
                await trio.sleep(0.1)
        nursery.cancel_scope.cancel()
        assert all(row["drive"] != old["drive"] for row in await machine.ask("/drives"))
        assert (shard.stat().st_ino, shard.stat().st_mtime) == (written.st_ino, written.st_mtime)
        machine.pull(1, put_in=False)
        machine.pull(2, put_in=False)
        for key, size in ((b"small", 100), (b"large", 100_000)):
            assert await read_all(machine.node.store, bucket, key) == noise(size)


def damage_pages(index):
    """Flips a bit in every page but the first, and removes the log, which has intact copies."""
    for log in index.parent.glob("meta.db-*"):
        log.unlink()
    data = bytearray(index.read_bytes())
    for page in range(4096, len(data), 4096):
        data[page + 100] ^= 1
    index.write_bytes(data)


@pytest.mark.long
async def test_an_added_directory_is_found_although_the_start_arguments_omit_it(machine):
    new = machine.root / "elsewhere"
    new.mkdir()
    async with machine.running():
        machine.pull(3, put_in=False)
        drive = (await machine.tell("/drive/replace", old=str(machine.directory(3)), new=str(new)))[
            "drive"
        ]
    async with machine.running():
        await machine.wait_for_vote(drive)
        assert (await machine.row(drive))["path"] == str(new)
        # It can be replaced too, which removes the record of its directory.
        lose_directory(new)
        machine.directory(3).mkdir()
        await machine.tell("/drive/replace", old=drive[:8], new=str(machine.directory(3)))
        await wait_until_removed(machine, drive)
    assert json.loads((machine.root / "state" / "node.json").read_text())["added"] == [
        str(machine.directory(3))
    ]


@pytest.mark.long
async def test_an_impossible_replacement_is_refused_with_advice(machine):
    async with machine.running():
        rows = await machine.ask("/drives")
        (machine.root / "letters").mkdir()
        (machine.root / "letters" / "dear").touch()
        status, why = await machine.refusal(old=str(machine.directory(3)))
        assert (status, "storectl drive retire" in why) == (400, True)
        assert (await machine.refusal(old="/nowhere"))[0] == 404
        assert (await machine.refusal(old="ff00"))[0] == 404
        assert await machine.ask("/drive/replace") == {"planned": [], "refused": []}
        machine.pull(3, put_in=False)
        status, why = await machine.refusal(old=str(machine.directory(3)))
        assert (status, "does not exist" in why, "Mount an empty disk" in why) == (
            400,
            True,
            True,
        )
        for new, reason in (
            (machine.root / "letters", "holds 'dear'"),
            (machine.directory(4), "of this node already"),
            (machine.root / "state", "state directory"),
        ):
            status, why = await machine.refusal(old=rows[2]["drive"][:8], new=str(new))
            assert (status, reason in why) == (400, True), why


@pytest.mark.long
async def test_a_replacement_that_would_lose_data_needs_consent(machine):
    machine.drives = 4  # 2+2: three are needed to change anything
    async with machine.running():
        rows = await machine.ask("/drives")
        await machine.tell("/heal/pause")  # so new drives get no shards
        for number in (1, 2):
            machine.pull(number)
            done = await machine.tell("/drive/replace", old=rows[number - 1]["drive"])
            await machine.wait_for_vote(done["drive"])
        machine.pull(3)
        status, why = await machine.refusal(old=rows[2]["drive"])
        assert (status, "data would be lost" in why) == (400, True), why
        done = await machine.tell("/drive/replace", old=rows[2]["drive"], accept_data_loss=True)
        await machine.wait_for_vote(done["drive"])


async def test_without_a_quorum_nothing_is_formatted(machine):
    machine.drives = 2  # 1+1
    async with machine.running():
        rows = await machine.ask("/drives")
        machine.pull(2)
        status, why = await machine.refusal(old=rows[1]["drive"])
        assert (status, "write quorum lost (1 of 2 drives vote)" in why) == (503, True), why
        assert not any(machine.directory(2).iterdir())


async def test_all_dead_drives_can_be_replaced_by_one_command(machine):
    async with machine.running():
        rows = await machine.ask("/drives")
        machine.pull(2)
        machine.pull(5, put_in=False)
        found = await machine.ask("/drive/replace")
        assert [one["old"]["drive"] for one in found["planned"]] == [rows[1]["drive"]]
        (refused,) = found["refused"]
        assert (refused["drive"], "does not exist" in refused["reason"]) == (rows[4]["drive"], True)


@pytest.mark.long
async def test_new_directories_wait_as_spares_until_they_get_a_position(machine):
    machine.drives = 2  # 1+1
    async with machine.running():
        for number in (3, 4):
            machine.directory(number).mkdir()
        first = await machine.tell("/drive/add", directory=str(machine.directory(3)))
        assert (await machine.row(first["drive"]))["state"] == "free"
        for directory, why in (("d9", "absolute path"), (str(machine.directory(3)), "already")):
            status, content = await machine.call("POST", "/drive/add", directory=directory)
            assert (status, why in content["error"]) == (400, True)
        second = await machine.tell("/drive/add", directory=str(machine.directory(4)))
        await machine.tell("/layout/apply")
        await machine.wait_for_vote(first["drive"])
        await machine.wait_for_vote(second["drive"])
    async with machine.running():
        assert {row["state"] for row in await machine.ask("/drives")} == {"active"}


@pytest.mark.long
async def test_a_drive_is_drained_while_it_serves_and_then_removed(machine):
    async with machine.running():
        bucket = await machine.node.store.create_bucket("kept", owner="o", attributes=b"")
        await machine.node.store.put(bucket, b"large", put_request(noise(300_000)))
        old, *others = await machine.ask("/drives")
        status, content = await machine.call("GET", "/drive/retire", drive=old["drive"])
        assert (status, "cannot be retired" in content["error"]) == (400, True)
        machine.directory(7).mkdir()
        spare = (await machine.tell("/drive/add", directory=str(machine.directory(7))))["drive"]
        planned = await machine.tell("/drive/retire", drive=str(machine.directory(1)))
        assert planned["moves"] > 0
        with trio.fail_after(60):
            while any(row["drive"] == old["drive"] for row in await machine.ask("/drives")):  # noqa: ASYNC110 - as the command does
                await trio.sleep(0.1)
        assert (await machine.row(spare))["is_complete"]
        for row in others[:2]:  # its shards are needed now
            lose_directory(Path(row["path"]))
        assert await read_all(machine.node.store, bucket, b"large") == noise(300_000)


@pytest.mark.long
async def test_an_unused_drive_is_removed_at_once(machine):
    async with machine.running():
        machine.directory(7).mkdir()
        spare = (await machine.tell("/drive/add", directory=str(machine.directory(7))))["drive"]
        assert (await machine.tell("/drive/retire", drive=spare[:6]))["moves"] == 0
        with trio.fail_after(30):
            while len(await machine.ask("/drives")) != 6:  # noqa: ASYNC110 - as the command does
                await trio.sleep(0.1)
        status, content = await machine.call(
            "POST", "/drive/add", directory=str(machine.directory(7))
        )
        assert (status, "has left this node" in content["error"]) == (400, True)


@pytest.mark.long
async def test_a_seventh_drive_is_planned_and_filled_and_the_set_stays_one_row(machine):
    async with machine.running():
        bucket = await machine.node.store.create_bucket("kept", owner="o", attributes=b"")
        await machine.node.store.put(bucket, b"large", put_request(noise(300_000)))
        rows = await machine.ask("/drives")
        wish = {"node": rows[0]["node_name"], "capacity": rows[0]["total_bytes"] // 6}
        plan = await machine.tell("/layout/plan", add=[wish])
        assert plan["after"]["usable_bytes"] > 1.1 * plan["before"]["usable_bytes"]
        assert (len(plan["drives"]), plan["moved_bytes"] > 0) == (7, True)
        status, content = await machine.call("POST", "/layout/plan", remove=[rows[0]["drive"]])
        assert status == 400, content
        machine.directory(7).mkdir()
        await machine.tell("/drive/add", directory=str(machine.directory(7)))
        await machine.tell("/layout/apply")
        with trio.fail_after(60):
            while True:
                (found,) = (await machine.ask("/layout"))["sets"]
                if len(found["positions"]) == 7 and not found["moves"]:
                    break
                await trio.sleep(0.1)
        (health,) = (await machine.ask("/cluster/status"))["sets"]
        assert (health["drives"], health["tolerates"]["write_drives"]) == (7, 2)
        assert await read_all(machine.node.store, bucket, b"large") == noise(300_000)


async def test_a_peer_may_forward_only_forwardable_operations(machine):
    machine.drives = 1
    async with machine.running():
        service = AdminService(machine.node, OPERATIONS, print)
        for route, body, status in (
            ("POST /key/rotate-root", b"{}", 400),
            ("POST /chaos/node", b'{"cut_off": true}', 400),
            ("POST /drive/readmit", b"\xff", 400),
            ("POST /nothing", b"{}", 404),
            ("POST /drive/readmit", b"{}", 200),
        ):
            reply = await service.answer_peer(2, Forward(route, body, "local", "uid=7", epoch=1))
            assert reply.status == status, reply
        (row,) = await machine.ask("/drives")
        assert row["machine"] == f"node {row['node_name']}"

"""A drive that has all its acknowledged commits returns with its vote; one that lost any returns as a replacement."""

import copy
from contextlib import suppress

import pytest
import trio

from cluster.base.errors import UnavailableError
from cluster.drives.drive import DriveState
from cluster.layout.partitions import DriveRef
from cluster.topology.changes.positions import PositionRef, begin_replacement
from tests.sim.quiet_changes import FIRST, SECOND, THIRD, quiet_changes
from tests.sim.returning import scenario
from tests.sim.seeds import find_violation, sweep_until_covered
from tests.support.drives.memory import drive as memory_drive
from tests.support.objects import local_store
from tests.support.sim.checkers import ViolationError
from tests.support.sim.content import put_request, value_of
from tests.support.sim.run import simulate

pytestmark = pytest.mark.sim


@pytest.mark.long
def test_histories_stay_linearizable_while_any_number_of_drives_fail_and_return():
    sweep_until_covered(
        scenario, range(20), {"all returned"},
        lambda world: ["all returned"] * (world.returned >= len(world.drives)), "returning",
    )  # fmt: skip


async def read_after_a_lost_commit(rng, trace):
    """A write reaches four drives, and an I/O error makes one of them lose it.

    That drive and the two that missed the write are a read quorum. No peer's watermark gives it away, because the node
    that knew of the commit is cut off.
    """
    async with quiet_changes(rng, trace) as (world, bucket):
        store = world.processes[FIRST].store

        async def read():
            with suppress(UnavailableError), trio.move_on_after(2):
                return value_of((await store.get(bucket, b"key")).version.etag)

        await store.put(bucket, b"key", put_request((1, 1), rng))
        await trio.sleep(1)
        await world.cut_off_third()
        failing, witness = (drive for drive in world.drives if world.node_of(drive) == FIRST)
        medium = copy.deepcopy(failing.disk.index)
        await store.put(bucket, b"key", put_request((2, 1), rng))
        world.network.partition(FIRST, SECOND)
        witness.faults.hung = True
        failing.fail("fsync failed")
        failing.disk.index = medium
        failing.reopen()
        await trio.sleep(60)  # until the write is no longer waiting to be sent to the third node
        for pair in ((FIRST, THIRD), (THIRD, FIRST)):
            world.network.unblock(*pair)
        answers = [await read() for _ in range(10)]
        if (1, 1) in answers:
            raise ViolationError(f"an old value was read: {answers}")

        failing.reopen()
        assert failing.state is DriveState.FAULTY
        witness.faults.hung = False
        world.network.heal()
        await world.settle()
        place = PositionRef(0, world.drives.index(failing))
        new = world.add_drive(FIRST, place)
        await world.propose(
            lambda now: begin_replacement(now, place, DriveRef(new.drive_id, FIRST))
        )
        world.discard(failing)
        await world.until_whole()
        assert new.state is DriveState.ACTIVE
        assert await read() == (2, 1)


@pytest.mark.long
def test_a_drive_that_votes_after_it_lost_a_commit_is_caught(monkeypatch):
    simulate(read_after_a_lost_commit, seed=1)
    monkeypatch.setattr(memory_drive, "describe_rollback", lambda **_: "")
    find_violation(read_after_a_lost_commit, [1], "an old value was read")


async def read_without_three_indexes(rng, trace):
    async with quiet_changes(rng, trace) as (world, bucket):
        data = rng.randbytes(600_000)
        await world.processes[FIRST].store.put(bucket, b"key", local_store.put_request(data))
        await trio.sleep(2)
        for drive in rng.sample(world.drives, 3):
            drive.fail("the index is damaged")
        for node in (FIRST, SECOND, THIRD):
            assert await local_store.read_all(world.processes[node].store, bucket, b"key") == data


def test_every_node_reads_the_shard_files_of_drives_that_are_out_of_service():
    simulate(read_without_three_indexes, seed=1)

"""Scenarios that fail if a drive or the system set takes over from another too early."""

from contextlib import suppress

import pytest
import trio
from msgspec.structs import replace

from cluster.base.errors import NotFoundError, UnavailableError
from cluster.layout.partitions import SYSTEM, DriveRef
from cluster.topology.changes import positions as changes, system_set as system_changes
from cluster.topology.changes.positions import PositionRef, begin_replacement
from tests.sim.quiet_changes import FIRST, SECOND, THIRD, quiet_changes
from tests.sim.seeds import find_violation
from tests.support.sim.checkers import ViolationError
from tests.support.sim.content import put_request, value_of
from tests.support.sim.run import simulate

pytestmark = pytest.mark.sim


async def read_beside_a_new_drive(rng, trace):
    """The drives that answer are a new, empty one and two that have missed the last write.

    Three answers are a read quorum, and a drive that has copied nothing must not give one of them.
    """
    async with quiet_changes(rng, trace) as (world, bucket):
        store = world.processes[FIRST].store

        async def read():
            with suppress(UnavailableError), trio.move_on_after(2):
                return value_of((await store.get(bucket, b"key")).version.etag)

        await store.put(bucket, b"key", put_request((1, 1), rng))
        await trio.sleep(1)
        await world.cut_off_third()
        await store.put(bucket, b"key", put_request((2, 1), rng))
        gone, witness = (drive for drive in world.drives if world.node_of(drive) == FIRST)
        place = PositionRef(0, world.drives.index(gone))
        new = DriveRef(world.add_drive(FIRST, place).drive_id, FIRST)
        await world.propose(lambda now: begin_replacement(now, place, new))
        world.discard(gone)
        witness.faults.hung = True
        world.network.partition(FIRST, SECOND)
        for pair in ((FIRST, THIRD), (THIRD, FIRST)):
            world.network.unblock(*pair)
        answers = [await read() for _ in range(10)]
        if (1, 1) in answers:
            raise ViolationError(f"an old value was read: {answers}")

        witness.faults.hung = False
        world.network.heal()
        await world.settle()
        assert await read() == (2, 1)


def test_a_replaced_drive_that_votes_at_once_is_caught(monkeypatch):
    simulate(read_beside_a_new_drive, seed=1)
    rebuilding = changes.rebuilding_position

    def votes_at_once(layout, old, new):
        return replace(rebuilding(layout, old, new), voting=True)

    monkeypatch.setattr(changes, "rebuilding_position", votes_at_once)
    find_violation(read_beside_a_new_drive, [1], "an old value was read")


async def find_bucket_during_a_system_change(rng, trace):
    """The system set moves to one drive, which has missed the last bucket."""
    async with quiet_changes(rng, trace) as (world, _):
        store = world.processes[FIRST].store
        (new, *_) = (drive for drive in world.drives if world.node_of(drive) == THIRD)
        await world.cut_off_third()
        await store.create_bucket("late", "root", b"")
        others = [drive.drive_id for drive in world.drives if drive is not new]
        await world.propose(lambda now: system_changes.begin_system_change(now, 1, avoid=others))
        world.network.heal()
        found = 0
        for _ in range(60):
            with suppress(UnavailableError), trio.move_on_after(2):
                try:
                    found += (await store.get_bucket("late")).name == "late"
                except NotFoundError as error:
                    raise ViolationError("a bucket vanished") from error
            await trio.sleep(0.5)
        assert found > 30
        assert [ref.drive for ref in world.newest_layout.system] == [new.drive_id]


@pytest.mark.long
def test_a_system_set_that_takes_over_at_once_is_caught(monkeypatch):
    simulate(find_bucket_during_a_system_change, seed=1)

    def at_once(layout, size, *, avoid=()):
        refs = system_changes.choose_system_drives(layout, size, avoid)
        return replace(layout, epoch=layout.epoch + 1, system_set=SYSTEM, system=refs)

    monkeypatch.setattr(system_changes, "begin_system_change", at_once)
    find_violation(find_bucket_during_a_system_change, [1], "a bucket vanished")

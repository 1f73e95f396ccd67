"""Tombstones that are purged shortly before a drive joins the system set, or before it returns there (I9, I31)."""

from contextlib import asynccontextmanager
from functools import partial

import pytest
import trio

from cluster.drives.drive import DriveState
from cluster.healing.anti_entropy import tombstones
from cluster.objects.buckets.records import record_ref
from cluster.register.holdings import Holdings
from cluster.topology.changes.system_set import begin_system_change
from tests.sim.quiet_changes import FIRST, SECOND, THIRD, QuietChanges
from tests.sim.seeds import find_violation
from tests.support.sim.checkers import ViolationError
from tests.support.sim.mutants import edited, replaced
from tests.support.sim.oracle import Oracle
from tests.support.sim.quiet import quiet_world
from tests.support.sim.run import simulate

pytestmark = pytest.mark.sim


class PurgeWorld(QuietChanges):
    """Its oracle also requires a purged tombstone on the drives that are joining the system set."""

    make_oracle = Oracle


@asynccontextmanager
async def cleaned_world(rng, trace):
    """Yields a quiet world whose drives run their cleanup, without which none could return to the system set."""
    opened = quiet_world(rng, trace, delay=0.001, commit=0.001, make_world=PurgeWorld)
    async with opened as (world, _), trio.open_nursery() as nursery:
        nursery.start_soon(world.collect)
        yield world
        nursery.cancel_scope.cancel()


async def until(condition):
    with trio.fail_after(120):
        while not condition():  # noqa: ASYNC110 - a simulator may poll
            await trio.sleep(0.1)


async def begin_change(world, new):
    others = [drive.drive_id for drive in world.drives if drive not in new]
    await world.propose(partial(begin_system_change, size=len(new), avoid=others))


async def change_system_set(world, new):
    await begin_change(world, new)
    await until(lambda: world.system_drives() == new)
    await trio.sleep(5)  # until the drives that have left have deleted their system registers


async def delete_and_purge(world, name):
    """Deletes a bucket, and returns when the first drive has purged its record. The oracle has not seen that yet."""
    core, rows = world.processes[FIRST].core, world.drives[0].disk.index.rows
    await core.store.delete_bucket(await core.store.get_bucket(name))
    await trio.sleep(1)
    world.oracle.check_invariants()
    world.calendar.advance_wall_clock(1)
    await until(lambda: record_ref(core.registers, name).row not in rows)


async def purge_before_a_drive_joins(rng, trace):
    """The new drive votes on objects, but has neither the tombstone nor the floor, because it has copied nothing."""
    async with cleaned_world(rng, trace) as world:
        old, new = world.drives[:2]
        await change_system_set(world, [old])
        await world.processes[FIRST].core.store.create_bucket("late", "root", b"")
        await delete_and_purge(world, "late")
        await begin_change(world, [new])
        world.oracle.check_invariants()
        await until(lambda: world.system_drives() == [new])
        world.oracle.check_invariants()


def test_a_purge_needs_no_drive_that_joins_after_it():
    simulate(purge_before_a_drive_joins, seed=1)


async def purge_while_a_drive_joins(rng, trace):
    """The change has begun, and its new drive is out of reach."""
    async with cleaned_world(rng, trace) as world:
        old, other = world.drives[:2]
        away = next(drive for drive in world.drives if world.node_of(drive) == THIRD)
        await change_system_set(world, [old])
        await world.processes[FIRST].core.store.create_bucket("late", "root", b"")
        await world.cut_off_third()
        await begin_change(world, [old, other, away])
        await delete_and_purge(world, "late")
        world.oracle.check_invariants()


def test_a_purge_without_a_drive_that_is_joining_is_caught():
    with (
        replaced(tombstones, "is_settled", lambda _: lambda *_: True),
        replaced(tombstones, "ANSWERING", lambda _: frozenset(DriveState)),
    ):
        find_violation(purge_while_a_drive_joins, [1], "is below")


async def drive_that_returns(rng, trace, *, hears_that_it_left):
    """A drive has the record of a bucket from its first time in the system set."""
    async with cleaned_world(rng, trace) as world:
        core, old = world.processes[FIRST].core, world.drives[0]
        returning = next(drive for drive in world.drives if world.node_of(drive) == THIRD)
        await core.store.create_bucket("kept", "root", b"")
        if not hears_that_it_left:
            await world.cut_off_third()
        await change_system_set(world, [old])
        await delete_and_purge(world, "sim")
        other = next(drive for drive in world.drives if world.node_of(drive) == SECOND)
        await begin_change(world, [old, other, returning])
        world.network.heal()
        await until(lambda: len(world.newest_layout.system) == 3)
        await until(lambda: not world.newest_layout.system_previous)
        rows = returning.disk.index.rows
        if record_ref(core.registers, "sim").row in rows:
            raise ViolationError("I31: the record of a bucket has outlived its tombstone")
        assert record_ref(core.registers, "kept").row in rows
        world.oracle.check_invariants()


@pytest.mark.long
@pytest.mark.parametrize("hears_that_it_left", [True, False])
def test_a_drive_that_returns_to_the_system_set_brings_nothing_back(hears_that_it_left):
    scenario = partial(drive_that_returns, hears_that_it_left=hears_that_it_left)
    simulate(scenario, seed=1)
    with edited(Holdings.under, "stale.add(partition)", "pass"):
        find_violation(scenario, [1], "I31")

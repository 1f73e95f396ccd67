"""A replacement that is absent before its rebuild has ended keeps the shards that objects need of it (I32, I40)."""

from contextlib import asynccontextmanager
from functools import partial

import pytest
import trio

from cluster.drives.drive import DriveError
from cluster.erasure.profile import Profile
from cluster.healing.rebalance import layout_changes
from cluster.healing.repair import completion
from cluster.layout.members import DriveEntry
from cluster.topology.changes.drive_list import replace_everywhere
from tests.sim.quiet_moves import LARGE, QuietMoves, moves, refused, require_readable
from tests.sim.replacing import ReplacingWorld
from tests.support.drives.memory.drive import MemoryDrive
from tests.support.objects.local_store import read_all
from tests.support.sim.content import content, put_request
from tests.support.sim.mutants import replaced
from tests.support.sim.run import simulate
from tests.support.sim.shapes import Shape

pytestmark = pytest.mark.sim
TIMEOUT_SECONDS = 10.0
ABSENCE_SECONDS = 3 * TIMEOUT_SECONDS
no_vote = partial(refused, layout_changes, "activated")
no_completion = partial(refused, completion, "completed")


class ShortTimeouts(QuietMoves):
    rebuild_seconds = TIMEOUT_SECONDS


class Pods(ReplacingWorld):
    profiles, shapes, shares = (Profile(4, 2),), (Shape(),), (0.0,)
    grow_after_seconds, rebuild_seconds = 1.0, TIMEOUT_SECONDS


def without_shards_on(drive):
    """Returns a context in which a drive votes, but stores no shard."""

    def refusing(usual):
        def open_stage(self, *arguments, **options):
            if self.drive_id == drive.drive_id:
                raise DriveError("the drive is too slow")
            return usual(self, *arguments, **options)

        return open_stage

    return replaced(MemoryDrive, "open_stage", refusing)


def holds_position(world, drive):
    return any(ref.drive == drive.drive_id for ref in world.follow().holders)


@asynccontextmanager
async def after_replacement(rng, trace, held_step):
    """Yields a world with the code 4+2, a bucket, a failed drive, and its replacement, which cannot take a step."""
    async with moves(rng, trace, 4, 2, base=ShortTimeouts) as (world, bucket):
        old = world.hosted[0]
        old.unplug()
        new = world.add_drive(world.node_of(old))
        entry = DriveEntry(new.drive_id, world.node_of(old), new.capacity)
        with held_step():
            change = partial(replace_everywhere, old=old.drive_id, new=entry)
            await world.core.agreement.propose(world.core.registers, change)
            await trio.sleep(5)
            yield world, bucket, old, new


async def absent_drive(rng, trace, *, is_needed):
    """The object has five shards. It needs the new drive if another one of these is lost."""
    async with after_replacement(rng, trace, no_vote) as (world, bucket, old, new):
        left_out, lost = world.hosted[1:3]
        with without_shards_on(left_out):
            await world.store.put(bucket, b"key", put_request(LARGE, rng))
            assert new.disk.shards
            new.unplug()
            if is_needed:
                lost.unplug()
        await world.use([world.add_drive(world.node_of(old))])
        await trio.sleep(ABSENCE_SECONDS)
        held, refusal = holds_position(world, new), world.core.rebalancer.refusal
        new.reopen()
        await trio.sleep(10)
        await require_readable(world, bucket)
        assert held == is_needed
        assert ("may need" in refusal) == is_needed


@pytest.mark.long
@pytest.mark.parametrize("is_needed", [False, True])
def test_an_absent_drive_without_a_vote_loses_its_position_only_if_no_object_needs_it(is_needed):
    simulate(partial(absent_drive, is_needed=is_needed), seed=1)


async def absent_successor(rng, trace):
    """The object has five shards, of which two are on the successor. No further drive is absent."""
    async with trio.open_nursery() as nursery:
        world = Pods(rng, nursery, trace)
        world.links = "calm"
        await world.prepare_pods()
        nursery.start_soon(world.collect)
        store = world.processes[1].store
        await trio.sleep(1)  # until all nodes have the names
        world.take_machine(3)
        with no_vote():
            successor = await world.start_empty("pod3", "n3")
            await trio.sleep(15)
            assert successor in {ref.node for ref in world.follow().holders}
            with without_shards_on(world.hosted[0]):
                await store.put(world.still, b"late", put_request(LARGE, rng))
                world.processes[successor].die()
        await world.start_empty("spare", "elsewhere")
        await trio.sleep(ABSENCE_SECONDS)
        world.start(successor)
        await trio.sleep(15)
        assert await read_all(store, world.still, b"late") == content(LARGE)
        nursery.cancel_scope.cancel()


@pytest.mark.long
def test_an_absent_successor_without_a_vote_keeps_the_shards_that_an_object_needs():
    simulate(absent_successor, seed=1)


async def old_disk_in_the_place_of_the_new_one(rng, trace, *, held_step):
    """The node has the old drive again, and knows nothing of the new one."""
    async with after_replacement(rng, trace, held_step) as (world, bucket, old, new):
        left_out, lost = world.hosted[1:3]
        process = world.processes[world.node_of(new)]
        with without_shards_on(left_out):
            await world.store.put(bucket, b"key", put_request(LARGE, rng))
            process.remove_drive(new)
            lost.unplug()
        old.reopen()
        await trio.sleep(ABSENCE_SECONDS)
        assert new.drive_id in {status.drive for status in await world.core.drive_statuses()}
        assert new.drive_id not in world.core.layout_drives.find_dropped()
        assert world.follow().entries[new.drive_id].state != "retiring"
        process.add_drive(new)
        await trio.sleep(10)
        await require_readable(world, bucket)


@pytest.mark.long
@pytest.mark.parametrize("held_step", [no_vote, no_completion], ids=["copying", "voting"])
def test_a_node_on_its_old_disk_does_not_drop_the_new_one(held_step):
    simulate(partial(old_disk_in_the_place_of_the_new_one, held_step=held_step), seed=1)

"""Scenarios that each depend on one safeguard of partition moves, and fail with its mutant."""

from contextlib import contextmanager, suppress
from functools import partial
from itertools import product

import pytest
import trio

from cluster.admin.forced_recovery import force_recovery, prepare_recovery
from cluster.base.errors import ClusterError, NotFoundError, StaleBucketError
from cluster.drives.drive import ANSWERING
from cluster.engine.rows import listing_pages
from cluster.engine.rows.register_rows import RegisterRows
from cluster.healing import scheduler, settings as healing_settings
from cluster.healing.anti_entropy import full_sync, scan
from cluster.healing.rebalance import layout_changes, next_steps, rebalancer
from cluster.healing.repair import completion
from cluster.healing.repair.completion import Completion
from cluster.healing.repair.shards import ShardRepair
from cluster.metadata import usage
from cluster.metadata.cover import Cover, CoverQuery
from cluster.objects.write import moved_shards
from cluster.register import acceptor, partitions
from cluster.register.holdings import DriveRole, Holdings
from cluster.register.keys import object_row
from cluster.topology.planner import assignment
from tests.sim.feed import WithFeed, list_all
from tests.sim.moving import STILL
from tests.sim.quiet_moves import (
    LARGE,
    QuietMoves,
    missed_by,
    moves,
    refused,
    require_readable,
    without,
)
from tests.sim.seeds import find_violation
from tests.support.objects.local_store import read_all
from tests.support.sim.checkers import ViolationError
from tests.support.sim.cluster import NODES
from tests.support.sim.content import Bytes, content, put_request
from tests.support.sim.mutants import edited, replaced
from tests.support.sim.oracle import holdings_of
from tests.support.sim.run import simulate

pytestmark = [pytest.mark.sim, pytest.mark.slow]


no_switch = partial(refused, layout_changes, "switched")
no_finish = partial(refused, rebalancer, "finished")
no_completion = partial(refused, completion, "completed")


async def partition_that_returns(rng, trace):
    """The drive has not deleted its rows when it gets the partition back, and the others have purged a tombstone."""
    async with moves(rng, trace, 2, 1) as (world, bucket):
        await world.store.put(bucket, b"key", put_request((1, 1), rng))
        old = world.hosted[1]
        world.kept = [old]
        new = await world.begin_move(old)
        await world.until_left(old)
        await world.store.delete(bucket, b"key")
        assert await world.purge(object_row(bucket.bucket_id, b"key"))
        await world.begin_move(new, old)
        # The oracle must watch all the time, because anti-entropy soon removes a row that only one drive has.
        deadline = trio.current_time() + 5
        await world.until(lambda: trio.current_time() > deadline)
        world.kept = []
        await world.until_left(new)


async def listing_beside_stale_rows(rng, trace):
    """Drives that are asked for some partitions still have rows of others, whose tombstones have been purged."""
    async with moves(rng, trace, 1, 0) as (world, bucket):
        keys = [b"%d" % number for number in range(8)]
        for key in keys:
            await world.store.put(bucket, key, put_request((1, 1), rng))
        old = world.hosted[0]
        await world.grow(1)
        await world.until(lambda: any(one.handover for one in world.positions))
        world.kept = [old]
        await world.until_moved()
        moved = [k for k in keys if holdings_of(world.hosted[1]).find(object_row(bucket.bucket_id, k))]  # fmt: skip
        await world.store.delete(bucket, moved[0])
        assert await world.purge(object_row(bucket.bucket_id, moved[0]))
        if {key for key, _ in await list_all(world.store, bucket)} != set(keys) - {moved[0]}:
            raise ViolationError("the listing is not exact")


async def deletion_that_the_learner_misses(rng, trace):
    """The new drive has copied an object. If the others purged its tombstone, nothing would ever remove that copy."""
    async with moves(rng, trace, 2, 1) as (world, bucket):
        row, old = object_row(bucket.bucket_id, b"key"), world.hosted[1]
        await world.store.put(bucket, b"key", put_request((1, 1), rng))
        with no_switch():
            new = await world.begin_move(old)
            await world.until(lambda: row in new.disk.index.rows)
            with missed_by(new):
                await world.store.delete(bucket, b"key")
                await world.purge(row)
        await world.until_left(old)


async def write_to_a_deleted_bucket(rng, trace, *, is_fence_dropped):
    """Only the fence of the bucket, or later that of its era, stops a coordinator that has looked it up before."""
    async with moves(rng, trace, 1, 0) as (world, bucket):
        old = world.hosted[0]
        world.kept = [] if is_fence_dropped else [old]
        await world.store.delete_bucket(bucket)
        while is_fence_dropped and bucket.bucket_id in old.disk.index.control().fences:
            await trio.sleep(2)
            world.calendar.advance_wall_clock(1)
        await world.begin_move(old)
        await world.until_left(old)
        with suppress(NotFoundError, StaleBucketError):
            await world.store.put(bucket, b"key", put_request((1, 1), rng))
            raise ViolationError("a write has passed a fence")


async def still_bucket_during_growth(rng, trace):
    """Listings and usage are exact at all times, although the drives have some partitions in common."""
    async with moves(rng, trace, 1, 1) as (world, _):
        await world.prepare()
        await world.grow(1)
        while world.unfinished():
            await trio.sleep(0.1)
            with suppress(ClusterError):
                await world.check_static_bucket(world.store, [])
        await world.check_static_bucket(world.store, STILL)


async def listing_without_a_partition(rng, trace):
    async with moves(rng, trace, 1, 0) as (world, _):
        await world.prepare()
        await world.grow(1)
        await world.until_moved()
        world.hosted[1].faults.hung = True
        with suppress(ClusterError):
            await world.check_static_bucket(world.store, [])
            pytest.fail("the listing needs both drives")


async def upload_that_spans_a_move(rng, trace):
    """The only shard is written to a drive that has given up the partition when the upload ends."""
    async with moves(rng, trace, 1, 0) as (world, bucket):
        old, is_moved = world.hosted[0], trio.Event()

        class Slow(Bytes):
            async def readinto(self, buffer):
                if self.at == len(self.data) and not is_moved.is_set():
                    await world.begin_move(old)
                    await world.until_left(old)
                    is_moved.set()
                return await super().readinto(buffer)

        source = Slow(content(LARGE), rng)
        await world.store.put(bucket, b"key", put_request(LARGE, rng, source=source))
        assert is_moved.is_set()
        await require_readable(world, bucket)


async def slow_copy(rng, trace):
    """The new drive votes long before it has the only shard."""
    async with moves(rng, trace, 1, 0) as (world, bucket):
        await world.store.put(bucket, b"key", put_request(LARGE, rng))
        old = world.hosted[0]
        with without(ShardRepair, "repair_all"):
            await world.begin_move(old)
            await world.until(lambda: any(one.was_handed_over for one in world.positions))
            await trio.sleep(10)
        await world.until_clean(old)
        await require_readable(world, bucket)


async def shard_without_its_row(rng, trace):
    """The old drive has stored a shard, but missed the record, and the coordinator has died before it sent hints.

    Anti-entropy may take a day to get to the row.
    """

    async def find_nothing(*_):
        await trio.lowlevel.checkpoint()
        return scan.ScannedPage()

    async with moves(rng, trace, 2, 1) as (world, bucket):
        old = world.hosted[1]
        with replaced(scan, "compare_rows", lambda _: find_nothing):
            with missed_by(old):
                await world.store.put(bucket, b"key", put_request(LARGE, rng))
                await trio.sleep(3)
            (shard,) = old.disk.index.shards
            new = await world.begin_move(old)
            await world.until_left(old)
        if shard not in new.disk.index.shards:
            raise ViolationError("I32: a shard is left behind")


async def new_drive_that_dies(rng, trace):
    """It has no shards yet. If a third drive got the position, the old one would delete the shards that it has."""
    async with moves(rng, trace, 2, 1) as (world, bucket):
        await world.store.put(bucket, b"key", put_request(LARGE, rng))
        old = world.hosted[1]
        with without(ShardRepair, "repair_all"):
            new = await world.begin_move(old)
            await world.until(lambda: any(one.floor_ms for one in world.positions))
            world.discard(new)
            await world.use([world.add_drive(world.node_of(old))])
            await world.until(lambda: new.drive_id not in {one.drive for one in world.positions})
            await trio.sleep(5)
            if not old.disk.index.shards:
                raise ViolationError("I32: a shard is deleted that no other drive has")
        await world.until_clean(old)
        await require_readable(world, bucket)


async def forced_recovery_in_a_handover(rng, trace, *, step, lost):
    """One of the two drives of a handover dies with a third one, and the system set loses its quorum."""
    holds = {"copying": no_switch, "switched": no_finish, "finished": no_completion}
    async with moves(rng, trace, 2, 2) as (world, bucket):
        await world.store.put(bucket, b"before", put_request(LARGE, rng))
        old, third = world.hosted[1:3]
        with holds[step]():
            new = await world.begin_move(old)
            await world.until(lambda: step in map(step_of, world.positions))
            await trio.sleep(3)
            await world.store.put(bucket, b"key", put_request(LARGE, rng))
            await trio.sleep(1)
            dead = {"old": old, "new": new}[lost], third
            for drive in dead:
                drive.fail("dead")
            await trio.sleep(2)
            planned, _ = await prepare_recovery(world.core)
            await force_recovery(world.core, planned)
        await trio.sleep(10)
        holder = next(d for d in world.hosted if d.drive_id == world.positions[1].drive)
        if holder.state in ANSWERING and len(holder.disk.index.shards) < 2:
            raise ViolationError("I17: a drive lacks a shard, and does not know it")
        await world.use([world.add_drive(node) for node in NODES], dead)
        await world.until_moved()
        await require_readable(world, bucket)
        assert await read_all(world.store, bucket, b"before") == content(LARGE)


def step_of(position):
    return position.handover or (position.was_handed_over and "finished")


class QuietFeed(WithFeed, QuietMoves):
    """The subscribers are served only after `serves` is set."""

    def __init__(self, *arguments):
        self.serves = trio.Event()
        super().__init__(*arguments)

    async def _serve(self, process):
        await self.serves.wait()
        await super()._serve(process)


async def queues_that_move(rng, trace):
    """Changes wait in their queues while the set is split, and while all its partitions go to other drives."""
    async with moves(rng, trace, 1, 0, base=QuietFeed) as (world, _):
        clients, old = world.clients, world.hosted[0]
        clients.client_profile.timeouts = (10,)
        await clients.set_up(world.store)
        for number in range(6):
            await clients.put(world.store, clients.buckets["plain"], b"%d" % number)
            await trio.sleep(0.3)
        await world.grow(2)
        await world.use([], [old])
        await world.until_clean(old)
        world.serves.set()
        await world.check(world.store)


def keeping_stale_rows():
    return edited(Holdings.under, "stale.add(partition)", "pass")


@contextmanager
def copying_no_fences():
    """The periodic copy of fences may come an hour later, but in the simulator it could hide the fault."""
    with (
        edited(full_sync._copy_fences, "for_each(page.fences,", "for_each((),"),
        without(scheduler, "copy_fences"),
    ):
        yield


def ignoring_moved_shards():
    return replaced(moved_shards, "_has_stayed", lambda _: lambda *_: True)


@contextmanager
def completing_at_once():
    with without(Completion, "_discard_incomplete_candidates"), not_comparing_shards():
        yield


def not_comparing_shards():
    return edited(Completion._compare_with_previous, "in by_previous.items()", "in ()")


# Each entry has a scenario, a mutant, and text from the expected violation.
@contextmanager
def without_new_tags():
    """A read that asks all drives would find one whose totals need no tags."""
    with (
        replaced(RegisterRows, "update_tag", lambda _: lambda *_: None),
        replaced(Cover, "list_compared", lambda _: lambda *_: []),
    ):
        yield


MUTANTS = {
    "a drive keeps the rows of a partition that returns": (
        partition_that_returns, keeping_stale_rows, "I31",
    ),
    "a drive lists the rows of partitions in which it has no vote": (
        listing_beside_stale_rows,
        lambda: edited(listing_pages._scan_voted, " if holdings.votes_on(row.row)", ""),
        "listing",
    ),
    "tombstones are purged during a handover": (
        deletion_that_the_learner_misses,
        lambda: edited(healing_settings.is_settled, "not placement.has_joint_quorum and ", ""),
        "I31",
    ),
    "the fence of a bucket is not copied": (
        partial(write_to_a_deleted_bucket, is_fence_dropped=False), copying_no_fences, "fence",
    ),
    "the fence of an era is not copied": (
        partial(write_to_a_deleted_bucket, is_fence_dropped=True), copying_no_fences, "fence",
    ),
    "the usage of a partition is counted twice": (
        still_bucket_during_growth,
        lambda: edited(usage._read_batch, "len(partitions) == len(cover.voted[index])", "True"),
        "usage",
    ),
    "the usage of a partition is not counted": (
        still_bucket_during_growth,
        without_new_tags,
        "usage",
    ),
    "a listing does without the quorum of a partition": (
        listing_without_a_partition,
        lambda: replaced(CoverQuery, "require_quorum", lambda _: lambda _: None),
        "listing",
    ),
    "a shard counts on a drive that has lost its position": (
        upload_that_spans_a_move, ignoring_moved_shards, "lost",
    ),
    "a position is complete without its shards": (slow_copy, completing_at_once, "I32"),
    "the shards of the old drive are not compared": (
        shard_without_its_row, not_comparing_shards, "I32",
    ),
    "the position of a dead replacement does not fall back": (
        new_drive_that_dies,
        lambda: replaced(next_steps, "find_fallback", lambda _: lambda _: None),
        "I32",
    ),
    "the old drive does not queue the shards that go to the new one": (
        partial(forced_recovery_in_a_handover, step="switched", lost="new"),
        lambda: edited(acceptor._own_parts, "if part.shared",
                       "if holding.role is not DriveRole.FORMER and part.shared"),
        "I17",
    ),
    "the segments of a queue are in several partitions": (
        queues_that_move, lambda: edited(partitions._hash, "is_segment(row)", "False"), "feed",
    ),
}  # fmt: skip


@pytest.mark.parametrize("scenario", dict.fromkeys(one for one, *_ in MUTANTS.values()))
def test_the_scenario_is_safe(scenario):
    simulate(scenario, seed=1)


@pytest.mark.long
@pytest.mark.parametrize("name", MUTANTS)
def test_the_mutant_is_caught(name):
    scenario, mutant, words = MUTANTS[name]
    with mutant():
        find_violation(scenario, [1, 2], words)


@pytest.mark.long
@pytest.mark.parametrize(
    ("step", "lost"), [*product(["copying", "switched"], ["old", "new"]), ("finished", "new")]
)
def test_a_forced_recovery_ends_a_handover_without_loss(step, lost):
    simulate(partial(forced_recovery_in_a_handover, step=step, lost=lost), seed=1)


async def hints_that_nobody_else_asks_for(rng, trace):
    """Adds one hint for the drive's own position, and one for a former system drive."""
    async with moves(rng, trace, 2, 1) as (world, bucket):
        await world.store.put(bucket, b"key", put_request((1, 1), rng))
        await trio.sleep(3)
        drive = world.hosted[1]
        position = [one.drive for one in world.positions].index(drive.drive_id)
        index = drive.disk.index
        drive._registers.rows.hints.put(object_row(bucket.bucket_id, b"key"), 1 << position)
        drive._registers.rows.hints.put(min(index.rows), 1 << 6)
        await world.until(lambda: len(index.hints) == 2)
        await world.until(lambda: not index.hints)


def test_no_hint_outlives_a_move():
    simulate(hints_that_nobody_else_asks_for, seed=1)


async def add_hint(world, drive, bucket):
    """Lets a drive store the hint that the second position has missed the row of "key"."""
    row = object_row(bucket.bucket_id, b"key")
    drive._registers.rows.hints.put(row, 1 << 1)
    await world.until(lambda: row in drive.disk.index.hints)


async def hint_of_a_former_drive(rng, trace):
    """The old drive has handed over its only position, so it is the peer of no other drive."""
    async with moves(rng, trace, 2, 1) as (world, bucket):
        await world.store.put(bucket, b"key", put_request((1, 1), rng))
        old = world.hosted[0]
        with no_completion():
            await world.begin_move(old)
            await world.until(lambda: "finished" in map(step_of, world.positions))
            await add_hint(world, old, bucket)
            await world.until(lambda: not old.disk.index.hints)


def test_the_hints_of_a_drive_that_has_handed_over_its_position_are_delivered():
    simulate(hint_of_a_former_drive, seed=1)


async def hint_of_a_departed_partition(rng, trace):
    """No drive asks for the hint, and the cleanup that would delete it is put off."""
    async with moves(rng, trace, 2, 1) as (world, bucket):
        await world.store.put(bucket, b"key", put_request((1, 1), rng))
        old = world.hosted[0]
        world.kept = [old]
        await world.begin_move(old)
        await world.until(lambda: 0 in holdings_of(old).stale)
        await add_hint(world, old, bucket)
        assert not (await old.status()).holds_hints


def test_a_hint_that_only_waits_for_the_cleanup_of_its_partition_is_not_reported():
    simulate(hint_of_a_departed_partition, seed=1)


async def hint_for_a_purged_row(rng, trace):
    """The old drive keeps its rows until the move is complete, and shares another partition with the new one."""
    async with moves(rng, trace, 2, 2) as (world, bucket):
        rows = {object_row(bucket.bucket_id, b"%d" % n): b"%d" % n for n in range(16)}
        for key in rows.values():
            await world.store.put(bucket, key, put_request((1, 1), rng))
        with no_completion(), replaced(assignment, "POSITIONS_PER_DISK", lambda _: 8):
            await world.grow(2)
            await world.until(lambda: "finished" in map(step_of, world.positions))
            await trio.sleep(3)
            old, row, position = next(
                (drive, row, holding.position)
                for drive in world.hosted
                for row in rows
                if (holding := holdings_of(drive).find(row)) and holding.role is DriveRole.FORMER
            )
            world.kept = [old]
            await world.store.delete(bucket, rows[row])
            assert await world.purge(row)
            old._registers.rows.hints.put(row, 1 << position)
            await trio.sleep(1)
        world.kept = []
        await world.until_moved()


@pytest.mark.long
def test_the_hint_of_a_former_drive_does_not_hold_up_a_move():
    simulate(hint_for_a_purged_row, seed=1)


def test_the_mutants_still_apply_to_the_code():
    for _, mutant, _ in MUTANTS.values():
        with mutant():
            pass

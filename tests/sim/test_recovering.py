"""Tests the guarantees of forced recovery, returning members, and paused garbage collection."""

from contextlib import asynccontextmanager
from functools import partial

import pytest
import trio
from msgspec.structs import replace

from cluster.admin import forced_recovery
from cluster.erasure.profile import Profile
from cluster.healing.gc import outdated_buckets
from cluster.healing.settings import HealingSettings
from cluster.layout import votes
from cluster.layout.encoding import encode_layout
from cluster.layout.partitions import DriveRef
from cluster.layout.quorum import Electorate, Group
from cluster.metadata.members import Members
from cluster.objects.model import Versioning
from cluster.register.age_rule import Limits
from cluster.register.keys import object_row
from cluster.topology.changes.forced_recovery import resume_gc
from cluster.topology.changes.members import change_node
from cluster.topology.changes.positions import PositionRef, begin_replacement
from cluster.topology.changes.system_set import begin_system_change
from tests.sim.recovering import DISASTERS, KEYS, NEW_NODE, Recovering, scenario
from tests.sim.seeds import find_violation
from tests.support.sim.checkers import ViolationError
from tests.support.sim.content import put_request
from tests.support.sim.run import simulate
from tests.support.sim.scripted import Plan

pytestmark = pytest.mark.sim


@pytest.mark.long
@pytest.mark.parametrize(
    "name",
    [
        "one of two large nodes",
        "three of six drives",
        "one side of a mirror",
        "most of a moving system set",
    ],
)
def test_the_guarantees_of_a_forced_recovery_hold(name):
    simulate(partial(scenario, disaster=DISASTERS[name]), seed=1)


def test_a_majority_of_the_survivors_is_no_read_quorum(monkeypatch):
    usual = votes._reduced_electorate

    def majorities(positions):
        members = usual(positions).read.members
        majority = Group(members, members.bit_count() // 2 + 1)
        return Electorate(majority, (majority,))

    monkeypatch.setattr(votes, "_reduced_electorate", majorities)
    monkeypatch.setattr(Members, "compares_all", False)  # which would ask all three survivors
    disaster = DISASTERS["one of two nodes"]
    find_violation(partial(scenario, disaster=disaster), range(5), "was undone")


@asynccontextmanager
async def filled_world(rng, trace, plan):
    async with trio.open_nursery() as nursery:
        world = Recovering(rng, nursery, plan, trace.log)
        await world.open()
        for key in KEYS:
            assert await world.write(key, sizes=(100,))
        await trio.sleep(1)
        yield world
        nursery.cancel_scope.cancel()


async def old_members_return(rng, trace):
    """Two of three nodes were only cut off. They keep their quorum, write, change the layout, and come back."""
    async with filled_world(rng, trace, Plan()) as world:
        survivor, *old = world.living
        world.cut_off(survivor.node)
        await trio.sleep(3)
        await world.recover()
        forced = survivor.core.layout
        for number, key in enumerate(KEYS):
            assert await world.write(key, sizes=(100,), process=survivor)
            await old[0].store.put(world.bucket, key, put_request((1000 + number, 100), rng))
        for name in "abc":
            change = partial(change_node, node=old[0].node, name=name)
            await old[0].core.agreement.propose(old[0].core.registers, change)
        world.network.heal()
        for _ in range(2):
            await trio.sleep(10)
            if survivor.core.layout != forced:
                raise ViolationError("the old members have changed the layout")
            for key in KEYS:
                await world.check(key, survivor)
            world.crash(survivor.node)
            survivor = world.start(survivor.node)
        assert all(process.core.excluded.is_set() for process in old)
        assert not survivor.core.excluded.is_set()


@pytest.mark.long
def test_old_members_that_return_change_nothing(monkeypatch):
    simulate(old_members_return, seed=1)
    usual = forced_recovery.plan_recovery

    def next_epoch_and_no_exclusion(layout, *arguments):
        planned, epoch = usual(layout, *arguments), layout.epoch + 1
        positions = tuple(replace(p, vote_since=1) for p in planned.layout.partitions[0].positions)
        forced = replace(
            planned.layout, epoch=epoch, partitions=(replace(layout.partitions[0], positions=positions),),
            recovery=replace(planned.layout.recovery, epoch=epoch, excluded=()),
        )  # fmt: skip
        return replace(planned, layout=forced)

    monkeypatch.setattr(forced_recovery, "plan_recovery", next_epoch_and_no_exclusion)
    find_violation(old_members_return, [1], "the old members have changed the layout")


async def interrupted(rng, trace):
    """The operator's node dies when it has just stored the forced layout on its drives."""
    async with filled_world(rng, trace, Plan(profile=Profile(2, 2), nodes=4)) as world:
        for node in (3, 4):
            world.crash(node)
        await trio.sleep(3)
        planned, _ = await forced_recovery.prepare_recovery(world.core)
        world.cut_off(1)
        await world.core.agreement.adopt(encode_layout(planned.layout))
        world.crash(1)
        world.network.heal()
        world.start(1)
        await trio.sleep(40)
        stored, _ = await world.core.registers.read_document(b"layout")
        assert stored == encode_layout(planned.layout)
        await world.check_all()
        assert await world.write(KEYS[0])


def test_an_interrupted_recovery_finishes_by_itself():
    simulate(interrupted, seed=1)


async def garbage_waits(rng, trace):
    """Replaced and orphaned shards, tombstones, and the rows and fence of a deleted bucket all stay."""
    limits = Limits(op_ttl_ms=5_000, max_put_ms=5_000)
    healing = HealingSettings(
        limits=limits, purge_margin_ms=1_000, cleanup_seconds=1.0, gone_buckets_seconds=5.0,
        reference_later_ms=5_000,
    )  # fmt: skip
    plan = Plan(profile=Profile(3, 3), nodes=2, limits=limits, healing=healing)
    async with filled_world(rng, trace, plan) as world:
        store, drive = world.core.store, world.bare[0][0]
        world.crash(2)
        await trio.sleep(3)
        await world.recover()
        await world.replace_lost_drives()

        async def collect():
            for _ in range(16):
                await trio.sleep(2)
                for one in (*world.drives_on(1), *world.new_drives):
                    await one.collect()
            index = drive.disk.index
            return (
                len(drive.disk.shards),
                len(stored & index.rows.keys()),
                len(index.control().dead),
            )

        doomed = await store.create_bucket("doomed", "root", b"")
        for bucket in (world.bucket, doomed):
            await store.put(bucket, b"garbage", put_request((1000, 20_000), rng))
            await store.delete(bucket, b"garbage")
        await store.delete_bucket(doomed)
        await trio.sleep(1)
        stored = set(drive.disk.index.rows)  # the rebalancer may add one for its progress
        rows = len(stored)
        world.crash(1)
        world.start(1)
        assert await collect() == (2, rows, 1)
        await world.propose(resume_gc)
        shards, rows_left, dead = await collect()
        assert (shards, dead) == (0, 0)
        assert rows_left <= rows - 2


@pytest.mark.long
def test_no_garbage_is_collected_until_the_operator_resumes_it():
    simulate(garbage_waits, seed=1)


async def buckets_were_undone(rng, trace, others=0):
    """The only surviving system drive has missed two changes of buckets whose fences other survivors have."""
    async with filled_world(rng, trace, Plan()) as world:
        store = world.processes[2].store
        doomed = await store.create_bucket("doomed", "root", b"")
        for number in range(others):
            await store.create_bucket(f"a{number}", "root", b"")
        await world.propose(partial(begin_system_change, size=3))
        await trio.sleep(5)
        (behind,) = (
            d for d in world.drives_on(1) if d.drive_id == world.core.layout.system[0].drive
        )
        behind.faults.hung = True
        await store.set_versioning(world.bucket, Versioning.SUSPENDED)
        await store.delete_bucket(doomed)
        world.crash(2)
        world.crash(3)
        await trio.sleep(2)
        behind.faults.hung = False
        planned, _ = await forced_recovery.prepare_recovery(world.core)
        await forced_recovery.force_recovery(world.core, planned)
        assert [bucket.name for bucket in await world.core.store.list_buckets()][others:] == [
            "bucket"
        ]
        await world.check_all()


def test_a_bucket_whose_record_was_undone_is_not_fenced_for_ever():
    simulate(buckets_were_undone, seed=1)


def test_a_recovery_finishes_however_long_all_buckets_take(monkeypatch):
    read_bucket = outdated_buckets.read_bucket

    async def read_slowly(registers, name):
        await trio.sleep(8)
        return await read_bucket(registers, name)

    monkeypatch.setattr(outdated_buckets, "read_bucket", read_slowly)
    monkeypatch.setattr(outdated_buckets, "_AT_ONCE", 1)
    simulate(partial(buckets_were_undone, others=2), seed=1)


async def replaced_while_away(rng, trace, *, is_older, holders):
    """Long after a recovery, a drive is replaced while it is away. Only the `holders` have shards of a body."""
    async with filled_world(rng, trace, Plan(profile=Profile(2, 2), nodes=4)) as world:
        put = partial(world.core.store.put, world.bucket, b"k", put_request((1000, 20_000), rng))
        version = await put() if is_older else None
        await trio.sleep(1)
        world.crash(3)
        world.crash(4)
        await trio.sleep(3)
        await world.recover()
        spare = world._drive(5, 0)
        await world.replace_lost_drives()
        await world.propose(resume_gc)
        version = version or await put()
        await trio.sleep(5)
        damaged = [
            d for node in (1, 2, NEW_NODE) if node not in holders for d in world.drives_on(node)
        ]
        for drive in damaged:
            for shard in [key for key in drive.disk.shards if key[0] == version.parts[0].data_id]:
                del drive.disk.shards[shard], drive.disk.index.shards[shard]
        world.crash(2)
        world.crash(NEW_NODE)
        world.new_drives.append(spare)
        world.layout = world.core.layout
        world.start(NEW_NODE)
        new = DriveRef(spare.drive_id, NEW_NODE)
        # The rebalancer splits the partition when it gets new drives, so the body may be in any of the parts.
        find_partition = partial(
            world.core.store.context.partition_for, object_row(world.bucket.bucket_id, b"k")
        )
        target = PositionRef(find_partition(), 1)
        await world.propose(partial(begin_replacement, target=target, new=new, force=True))
        await trio.sleep(60)
        position = world.core.layout.partition(find_partition()).positions[1]
        assert position.drive == spare.drive_id
        assert position.voting
        assert (position.previous is not None) == (len(holders) >= 2)


@pytest.mark.long
@pytest.mark.parametrize("is_older", [False, True])
def test_a_past_recovery_gives_up_no_shard_that_a_body_needs(is_older):
    simulate(partial(replaced_while_away, is_older=is_older, holders=(1, 2)), seed=1)


@pytest.mark.long
def test_a_body_that_the_absent_drive_cannot_save_does_not_hold_up_its_successor():
    simulate(partial(replaced_while_away, is_older=True, holders=(2,)), seed=1)

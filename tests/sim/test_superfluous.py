"""Tests the garbage collection of remote bodies, and the cleanup after deleted buckets."""

from random import Random

import msgspec
import pytest
import trio

from cluster.base.errors import NotEmptyError, NotFoundError
from cluster.engine.index.rows import CheckKind
from cluster.engine.rows.queues import reference_checks
from cluster.engine.rows.queues.reference_checks import ReferenceChecks
from cluster.erasure.codec import CODEC
from cluster.erasure.shard_format import ShardHeader
from cluster.healing import due_checks
from cluster.healing.settings import HealingSettings
from cluster.objects.buckets import deletion as bucket_deletion
from cluster.objects.buckets.records import record_ref
from cluster.objects.model import BodySummary, PartChoice
from cluster.register.age_rule import Limits
from cluster.register.eras import EVERY_BUCKET
from cluster.register.keys import object_row
from cluster.register.mutations import DeleteVersion
from cluster.register.remote_bodies import ReferenceCheck
from tests.sim.background_work import run_cleanup
from tests.sim.reading import read
from tests.sim.several_sets import SIZE, bucket_in_the_first_set, fill_up, run
from tests.support.sim.content import content, part_request, put_request
from tests.support.sim.scripted import Plan
from tests.support.version_1 import bodies_leave_weak_sets

pytestmark = pytest.mark.sim
QUICK = Limits(op_ttl_ms=2_000, max_put_ms=5_000, ceiling_lease_ms=1_000)
QUICKLY = HealingSettings(
    limits=QUICK, reference_seconds=1.0, reference_again_ms=1_000, reference_later_ms=2_000,
    reference_open_ms=3_000,
)  # fmt: skip


async def bucket_of_before_the_pool(world, store):
    """Creates a bucket whose registers are all in the first set."""
    agreement = world.processes[world.nodes[0]].core.agreement
    agreement._put_in_force(
        msgspec.structs.replace(world.layout, partitions=world.layout.partitions[:1])
    )
    bucket = await store.create_bucket("sim", "me", b"")
    agreement._put_in_force(world.layout)
    return bucket


async def object_of_a_long_list_away(world):
    """Stores an object with remote bodies and a separate part list. Returns store and bucket."""
    world.nursery.start_soon(run_cleanup, world)
    process = world.processes[world.nodes[0]]
    bucket = await bucket_of_before_the_pool(world, process.store)
    fill_up(world, 0)
    await trio.sleep(2)
    upload = await process.store.create_upload(bucket, b"key", b"")
    choices = []
    for number in range(1, 19):
        piece = part_request(content((number, 9_000)), Random(1))
        part = await process.store.put_part(bucket, b"key", upload, number, piece)
        assert part.set_id == 1
        choices.append(PartChoice(number=number, etag=part.etag))
    summary = BodySummary(etag="v", attributes=b"")
    await process.store.complete_upload(bucket, b"key", upload, choices, lambda _, __: summary)
    return process.store, bucket


def is_empty(world, set_id):
    return not any(drive.disk.index.shards for drive in world.bare[set_id])


def test_a_reference_check_for_an_unknown_set_is_postponed():
    """Reference checks come from other nodes, so invalid ones must be harmless."""

    async def work(world):
        drive, worker = world.bare[1][0], world.processes[world.nodes[0]].core.reference_checks
        owner = b"b" * 16 + b"okey"
        check = ReferenceCheck(bytes(16), 1, 99, owner, bytes(16), b"", False, False, 1)
        await drive.check_references(
            [check, msgspec.structs.replace(check, data_id=b"x" * 16, owner=b"?", home=0)]
        )
        await worker.check()
        await worker.delivery.deliver()
        await trio.sleep(1)
        # the check ran, and was rescheduled
        assert not await drive.reference_checks.due(CheckKind.OWN)
        assert len(drive.disk.index.checks) == 1  # the other check has no valid owner
        assert not drive.disk.index.garbage

    run(work)


@pytest.mark.long
@bodies_leave_weak_sets()
def test_a_hint_about_missing_shards_does_not_prevent_collection():
    async def work(world):
        world.crash(world.nodes[2])
        await trio.sleep(2)
        store, bucket = await object_of_a_long_list_away(world)
        await trio.sleep(20)
        await store.delete(bucket, b"key")
        await trio.sleep(5)
        world.start(world.nodes[2])
        await world.settle()
        await trio.sleep(60)
        assert is_empty(world, 1)

    run(work, Plan(sets=2, limits=QUICK, healing=QUICKLY, grace_ms=3_000))


@pytest.mark.long
@bodies_leave_weak_sets()
def test_the_periodic_reference_check_makes_up_for_a_lost_hint(monkeypatch):
    """All nodes lose power between the ACCEPT and the LEARN of a deletion.

    For a separately stored part list, only the LEARN would have produced the hint.
    """
    monkeypatch.setattr(ReferenceChecks, "on_unreferenced", lambda *_: None)
    monkeypatch.setattr(reference_checks, "RECHECK_MS", 30_000)

    async def work(world):
        store, bucket = await object_of_a_long_list_away(world)
        await trio.sleep(20)  # until every drive has completed its reference checks
        await store.delete(bucket, b"key")
        await trio.sleep(10)
        assert not is_empty(world, 1)
        await trio.sleep(60)
        assert is_empty(world, 1)

    run(work, Plan(sets=2, limits=QUICK, healing=QUICKLY, grace_ms=3_000))


def test_a_repair_entry_for_an_unreferenced_body_is_dropped_even_if_only_one_drive_has_it():
    """Each drive lacks the body, but only one accepted a state that names it. That state was never chosen."""

    async def work(world):
        await world.processes[world.nodes[0]].store.create_bucket("sim", "me", b"")
        drive, owner = world.bare[0][1], b"b" * 16 + b"okey"
        data_id = (1000).to_bytes(6, "big") + bytes(10)
        drive._rows.add_lacking(data_id, owner, 1)
        await trio.sleep(0.5)
        assert drive.disk.index.heal
        await trio.sleep(15)
        assert not drive.disk.index.heal

    run(work, Plan(limits=QUICK, healing=QUICKLY))


@bodies_leave_weak_sets()
def test_all_pages_of_due_reference_checks_are_processed_in_one_period(monkeypatch):
    """With one page in each period, a client that overwrites faster would fill the set."""
    monkeypatch.setattr(reference_checks, "CHECKS_AT_A_TIME", 4)
    monkeypatch.setattr(due_checks, "CHECKS_AT_A_TIME", 4)
    monkeypatch.setattr(ReferenceChecks.due, "__defaults__", (4,))

    async def work(world):
        world.nursery.start_soon(run_cleanup, world)
        store, bucket, key = await bucket_in_the_first_set(world)
        fill_up(world, 0)
        await trio.sleep(2)
        keys = [key() for _ in range(40)]
        for name in keys:
            await store.put(bucket, name, put_request((1, 20_000), Random(1)))
        assert not is_empty(world, 1)
        await trio.sleep(10)
        for name in keys:
            await store.delete(bucket, name)
        await trio.sleep(12)
        assert is_empty(world, 1)

    run(work, Plan(sets=2, limits=QUICK, healing=QUICKLY, grace_ms=3_000))


def test_an_unreferenced_remote_body_is_collected_after_its_bucket_is_deleted():
    """The other set is not told of the deletion, and the bucket's registers cannot be read."""
    limits = Limits(op_ttl_ms=1_000, max_put_ms=1_000)

    async def work(world):
        process = world.processes[world.nodes[0]]
        bucket = await bucket_of_before_the_pool(world, process.store)
        drive = world.bare[1][0]
        header = ShardHeader(
            data_id=process.store.context.draw_data_id(), owner=object_row(bucket.bucket_id, b"key"), position=0,
            k=4, m=2, block=8192, codec=CODEC, home=0,
        )  # fmt: skip
        stage = drive.open_stage(header, 0)
        await stage.write([memoryview(b"block")])
        await stage.close(bytes(16))
        await process.store.delete_bucket(bucket)
        await trio.sleep(10)
        await drive.collect()
        await trio.sleep(world.plan.grace_ms / 1000)
        await drive.collect()
        assert not drive.disk.index.shards
        assert not drive.disk.index.checks

    run(
        work,
        Plan(sets=2, limits=limits, healing=HealingSettings(limits=limits, reference_seconds=1.0)),
    )


@pytest.mark.long
def test_a_bucket_deletion_that_crashes_before_the_final_fence_leaves_no_garbage(monkeypatch):
    """The coordinator crashes after it has deleted the record of a bucket with open uploads."""
    fence_set = bucket_deletion.fence_set

    async def work(world):
        async def die(members, fence, watch):
            if fence.dead:
                world.crash(world.nodes[0])
                await trio.sleep_forever()
            return await fence_set(members, fence, watch)

        world.nursery.start_soon(run_cleanup, world)
        stores = [world.processes[node].store for node in world.nodes]
        bucket = await stores[0].create_bucket("sim", "me", b"")
        alive = await stores[0].create_bucket("alive", "me", b"")
        for number in range(8):
            upload = await stores[0].create_upload(bucket, b"%d" % number, b"")
            piece = part_request(content((1, SIZE)), Random(1))
            await stores[0].put_part(bucket, b"%d" % number, upload, 1, piece)
        await stores[0].put(alive, b"key", put_request((1, SIZE), Random(1)))
        with pytest.raises(NotEmptyError):
            await stores[0].delete_bucket(alive)
        assert not any(is_empty(world, set_id) for set_id in (0, 1))
        monkeypatch.setattr(bucket_deletion, "fence_set", die)
        with trio.move_on_after(5):
            await stores[0].delete_bucket(bucket)
        monkeypatch.undo()
        world.start(world.nodes[0])
        await world.settle()
        with pytest.raises(NotFoundError):
            await stores[1].get_bucket("sim")
        await trio.sleep(60)
        for drive in (*world.bare[0], *world.bare[1]):
            assert not [row for row in drive.disk.index.rows if row[:16] == bucket.bucket_id]
            assert len(drive.disk.index.shards) <= 1
        await read(stores[1], await stores[1].get_bucket("alive"), b"key", SIZE)

    healing = HealingSettings(limits=QUICK, gone_buckets_seconds=5.0)
    run(work, Plan(sets=2, limits=QUICK, healing=healing, grace_ms=3_000))


def test_the_objects_of_a_bucket_that_has_lost_its_record_are_kept():
    """Only an empty bucket can be deleted, so a missing record alone does not show that this one was."""

    async def work(world):
        store = world.processes[world.nodes[0]].store
        registers = store.context.registers
        bucket = await store.create_bucket("sim", "me", b"")
        await store.put(bucket, b"key", put_request((1, SIZE), Random(1)))
        with pytest.raises(NotEmptyError):
            await store.delete_bucket(bucket)  # this leaves a fence
        await registers.commit(record_ref(registers, "sim"), DeleteVersion())
        await trio.sleep(12)
        for drive in world.bare[0]:
            assert not drive.disk.index.control().dead
            assert object_row(bucket.bucket_id, b"key") in drive.disk.index.rows

    run(work, Plan(limits=QUICK, healing=HealingSettings(limits=QUICK, gone_buckets_seconds=5.0)))


@pytest.mark.long
def test_stale_bucket_records_are_refused_after_their_fences_are_removed():
    """The nodes use old records of deleted buckets, and of one bucket that still exists."""
    healing = HealingSettings(
        limits=QUICK, gone_buckets_seconds=5.0, cleanup_seconds=2.0, purge_margin_ms=1_000
    )

    async def work(world):
        world.nursery.start_soon(run_cleanup, world)
        stores = [world.processes[node].store for node in world.nodes]
        standing = await stores[0].create_bucket("standing", "me", b"")
        old = [await stores[0].create_bucket(f"old-{number}", "me", b"") for number in range(9)]
        for bucket in (standing, *old):
            await stores[0].put(bucket, b"key", put_request((1, SIZE), Random(1)))
        for bucket in old:
            assert (await stores[1].get_bucket(bucket.name)).bucket_id == bucket.bucket_id
            await stores[0].delete(bucket, b"key")
            await stores[0].delete_bucket(bucket)
        await trio.sleep(60)
        for drive in (*world.bare[0], *world.bare[1]):
            assert drive.disk.index.control().fences.keys() == {EVERY_BUCKET}
        for store in stores:
            for bucket in old:
                with pytest.raises(NotFoundError):
                    await store.put(bucket, b"key", put_request((1, SIZE), Random(1)))
            await read(store, standing, b"key", SIZE)
            listing = await store.list(standing, prefix=b"", delimiter=b"", start=b"", limit=9)
            assert [entry.key for entry in listing.entries] == [b"key"]
        with pytest.raises(NotEmptyError):
            await stores[0].delete_bucket(standing)
        await stores[1].delete(standing, b"key")
        await stores[1].delete_bucket(standing)

    run(work, Plan(sets=2, limits=QUICK, healing=healing, grace_ms=3_000))

"""Tests the garbage collection of unreferenced bodies, and the cleanup after deleted buckets."""

from random import Random

import msgspec
import pytest
import trio

from cluster.base.errors import NotEmptyError, NotFoundError
from cluster.engine.rows.queues import reference_checks
from cluster.engine.rows.queues.reference_checks import ReferenceChecks
from cluster.healing import due_checks
from cluster.healing.gc.reference_checks import ReferenceCheckWorker
from cluster.healing.settings import HealingSettings
from cluster.layout.document import Recovery
from cluster.layout.encoding import encode_layout
from cluster.objects.buckets import deletion as bucket_deletion
from cluster.objects.buckets.records import record_ref
from cluster.objects.model import BodySummary, PartChoice
from cluster.objects.write.sharded_put import store_shards
from cluster.register.age_rule import Limits
from cluster.register.eras import EVERY_BUCKET
from cluster.register.keys import object_row
from cluster.register.mutations import DeleteVersion
from cluster.register.remote_bodies import BodyVerdict, ReferenceCheck, first_check
from tests.sim.background_work import run_cleanup
from tests.sim.one_bucket import SIZE, new_bucket, run
from tests.sim.reading import read
from tests.sim.seeds import find_violation
from tests.support.sim.checkers import ViolationError
from tests.support.sim.content import content, part_request, put_request
from tests.support.sim.mutants import replaced
from tests.support.sim.run import simulate
from tests.support.sim.scripted import Plan, scripted_scenario

pytestmark = pytest.mark.sim
QUICK = Limits(op_ttl_ms=2_000, max_put_ms=5_000, ceiling_lease_ms=1_000)
QUICKLY = HealingSettings(
    limits=QUICK, reference_seconds=1.0, reference_again_ms=1_000, reference_later_ms=2_000,
    reference_open_ms=3_000,
)  # fmt: skip


async def object_of_a_long_list(world):
    """Stores an object with a separate part list. Returns store and bucket."""
    world.nursery.start_soon(run_cleanup, world)
    process = world.processes[world.nodes[0]]
    bucket = await process.store.create_bucket("sim", "me", b"")
    upload = await process.store.create_upload(bucket, b"key", b"")
    choices = []
    for number in range(1, 19):
        piece = part_request(content((number, 9_000)), Random(1))
        part = await process.store.put_part(bucket, b"key", upload, number, piece)
        choices.append(PartChoice(number=number, etag=part.etag))
    summary = BodySummary(etag="v", attributes=b"")
    await process.store.complete_upload(bucket, b"key", upload, choices, lambda _, __: summary)
    return process.store, bucket


def is_empty(world):
    return not any(drive.disk.index.shards for drive in world.drives())


def test_a_reference_check_without_a_valid_owner_is_ignored():
    """Reference checks come from other nodes, so invalid ones must be harmless."""

    async def work(world):
        drive, worker = world.bare[0][0], world.processes[world.nodes[0]].core.reference_checks
        check = ReferenceCheck(b"x" * 16, 0, 0, b"?", bytes(16), b"", False, False, 1)
        await drive.check_references([check])
        await worker.check()
        await trio.sleep(1)
        assert not drive.disk.index.checks
        assert not drive.disk.index.garbage

    run(work)


@pytest.mark.long
def test_a_hint_about_missing_shards_does_not_prevent_collection():
    async def work(world):
        world.crash(world.nodes[2])
        await trio.sleep(2)
        store, bucket = await object_of_a_long_list(world)
        await trio.sleep(20)
        await store.delete(bucket, b"key")
        await trio.sleep(5)
        world.start(world.nodes[2])
        await world.settle()
        await trio.sleep(60)
        assert is_empty(world)

    run(work, Plan(limits=QUICK, healing=QUICKLY, grace_ms=3_000))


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


def test_all_pages_of_due_reference_checks_are_processed_in_one_period(monkeypatch):
    """With one page in each period, a client whose writes are refused faster would fill the drives."""
    monkeypatch.setattr(reference_checks, "CHECKS_AT_A_TIME", 4)
    monkeypatch.setattr(due_checks, "CHECKS_AT_A_TIME", 4)
    monkeypatch.setattr(ReferenceChecks.due, "__defaults__", (4,))

    async def work(world):
        world.nursery.start_soon(run_cleanup, world)
        store, bucket, key = await new_bucket(world)
        context = store.context
        for _ in range(40):
            ref = context.key_ref(bucket, key())
            await store_shards(context, ref, put_request((1, 20_000), Random(1)), bytearray(), 1)
        assert not is_empty(world)
        await trio.sleep(22)
        await trio.sleep(12)
        assert is_empty(world)

    run(work, Plan(limits=QUICK, healing=QUICKLY, grace_ms=3_000))


@pytest.mark.long
def test_a_bucket_deletion_that_crashes_before_the_final_fence_leaves_no_garbage(monkeypatch):
    """The coordinator crashes after it has deleted the record of a bucket with open uploads."""
    fence_cover = bucket_deletion.fence_cover

    async def work(world):
        async def die(members, fence, registers):
            if fence.dead:
                world.crash(world.nodes[0])
                await trio.sleep_forever()
            return await fence_cover(members, fence, registers)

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
        assert not is_empty(world)
        monkeypatch.setattr(bucket_deletion, "fence_cover", die)
        with trio.move_on_after(5):
            await stores[0].delete_bucket(bucket)
        monkeypatch.undo()
        world.start(world.nodes[0])
        await world.settle()
        with pytest.raises(NotFoundError):
            await stores[1].get_bucket("sim")
        await trio.sleep(60)
        for drive in world.drives():
            assert not [row for row in drive.disk.index.rows if row[:16] == bucket.bucket_id]
            assert len(drive.disk.index.shards) <= 1
        await read(stores[1], await stores[1].get_bucket("alive"), b"key", SIZE)

    healing = HealingSettings(limits=QUICK, gone_buckets_seconds=5.0)
    run(work, Plan(limits=QUICK, healing=healing, grace_ms=3_000))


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
        for drive in world.drives():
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

    run(work, Plan(limits=QUICK, healing=healing, grace_ms=3_000))


async def check_of_a_referenced_body(world):
    """Sends every drive a check for a body that is in use, and returns its data id once they have run it."""
    store, bucket, _ = await new_bucket(world)
    (part,) = (await store.put(bucket, b"key", put_request((1, SIZE), Random(1)))).parts
    row = object_row(bucket.bucket_id, b"key")
    for drive in world.drives():
        await drive.check_references([first_check(part.data_id, row, positions=0b111111)])
    await trio.sleep(3)
    return part.data_id


def is_garbage(world, data_id):
    return any(data_id in drive.disk.index.garbage for drive in world.drives())


async def guess(_, checks):
    await trio.lowlevel.checkpoint()
    return [BodyVerdict.COLLECT] * len(checks)


def test_collecting_a_body_without_reading_its_record_is_caught():
    async def work(world):
        if is_garbage(world, await check_of_a_referenced_body(world)):
            raise ViolationError("I7: a referenced body is garbage")

    scenario = scripted_scenario(Plan(limits=QUICK, healing=QUICKLY), work, 1)
    simulate(scenario, seed=1)
    with replaced(ReferenceCheckWorker, "_decide", lambda _: guess):
        find_violation(scenario, [1], "I7")


def test_a_forced_recovery_makes_a_drive_check_its_garbage_again():
    """The recovery may have undone the state that made the body garbage. A wrong verdict stands for that state."""

    async def work(world):
        with replaced(ReferenceCheckWorker, "_decide", lambda _: guess):
            data_id = await check_of_a_referenced_body(world)
        drive = world.drives()[0]
        assert data_id in drive.disk.index.garbage
        layout = world.processes[world.nodes[0]].core.layout
        epoch = layout.epoch + 1
        recovered = msgspec.structs.replace(layout, epoch=epoch, recovery=Recovery(epoch, 0, ()))
        await drive.layout.keep(epoch, encode_layout(recovered))
        assert data_id not in drive.disk.index.garbage

    run(work, Plan(limits=QUICK, healing=QUICKLY))


def test_a_kept_body_is_checked_again_after_a_long_time(monkeypatch):
    monkeypatch.setattr(reference_checks, "RECHECK_MS", 30_000)

    async def work(world):
        data_id = await check_of_a_referenced_body(world)
        with replaced(ReferenceCheckWorker, "_decide", lambda _: guess):
            await trio.sleep(20)
            assert not is_garbage(world, data_id)
            await trio.sleep(20)
            assert is_garbage(world, data_id)

    run(work, Plan(limits=QUICK, healing=QUICKLY))

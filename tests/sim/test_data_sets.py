"""New bodies stay in their home set. Those that version 1.0 has stored in another set are read and repaired there."""

from functools import partial
from random import Random

import msgspec
import pytest
import trio
from msgspec.structs import replace

from cluster.base.errors import (
    NotEmptyError,
    QuorumError,
    StorageFullError,
    UnavailableError,
)
from cluster.base.ids import DriveId
from cluster.drives.drive import DriveState
from cluster.erasure.profile import Profile
from cluster.healing.settings import HealingSettings
from cluster.layout.partitions import DriveRef
from cluster.objects.model import BodySummary, PartChoice
from cluster.objects.read.source import object_source
from cluster.register.age_rule import Limits
from cluster.topology.changes.positions import PositionRef, begin_replacement, position_at
from tests.sim.reading import read
from tests.sim.several_sets import SIZE, bucket_in_the_first_set, fill_up, run
from tests.sim.timed_puts import holders, timed_put
from tests.support.drives.memory.drive import MemoryDrive
from tests.support.sim.content import content, part_request, put_request
from tests.support.sim.scripted import DriveProxy, Plan
from tests.support.version_1 import bodies_leave_weak_sets

pytestmark = pytest.mark.sim


@pytest.mark.parametrize(("size", "k", "m"), [(SIZE, 4, 2), (6_000_000, 4, 2), (SIZE, 8, 4)])
@bodies_leave_weak_sets()
def test_bodies_in_another_set_are_read_from_there(size, k, m):
    async def work(world):
        store, bucket, key = await bucket_in_the_first_set(world)
        at_home, away = key(), key()
        version = await store.put(bucket, at_home, put_request((1, size), Random(1)))
        assert version.parts[0].set_id == 0
        fill_up(world, 0)
        await trio.sleep(2)
        version = await store.put(bucket, away, put_request((1, size), Random(1)))
        part = version.parts[0]
        assert (part.set_id, part.k, part.staged) == (1, k, 2 ** (k + m) - 1)
        assert holders(world, part, 1) == list(range(k + m))
        assert holders(world, part, 0) == []
        for node in world.nodes:
            for name in (at_home, away):
                await read(world.processes[node].store, bucket, name, size)
        world.crash(world.nodes[1])
        await read(store, bucket, away, size)

    run(work, Plan(sets=2, later_profile=Profile(k, m)))


@pytest.mark.parametrize("fault", ["broken", "full"])
def test_a_weak_home_set_takes_a_weaker_code_or_refuses_although_another_set_is_whole(fault):
    async def work(world):
        store, bucket, key = await bucket_in_the_first_set(world)
        if fault == "full":
            fill_up(world, 0, 2)
        else:
            for drive in world.bare[0][:2]:
                drive.fail(fault)
        await trio.sleep(2)
        name = key()
        (part,) = (await store.put(bucket, name, put_request((1, SIZE), Random(1)))).parts
        assert (part.set_id, part.k < 4) == (0, True)
        await read(store, bucket, name, SIZE)
        fill_up(world, 0)
        await trio.sleep(2)
        with pytest.raises(StorageFullError):
            await store.put(bucket, key(), put_request((1, SIZE), Random(1)))

    run(work)


def test_a_new_bucket_leaves_out_a_set_that_is_unused():
    async def work(world):
        core, (first, second) = world.processes[world.nodes[0]].core, world.layout.partitions
        sets = first, replace(second, is_used=False)
        core.agreement._put_in_force(replace(world.layout, partitions=sets))
        assert (await core.store.create_bucket("sim", "me", b"")).placement_sets == (0,)

    run(work)


def test_a_put_fails_if_no_set_has_enough_drives():
    async def work(world):
        await timed_put(world, SIZE)
        for node in world.nodes[1:]:
            world.crash(node)
        await trio.sleep(3)
        with pytest.raises(QuorumError):
            await timed_put(world, SIZE)

    run(work)


@bodies_leave_weak_sets()
def test_multipart_and_copy_use_any_set():
    async def work(world):
        store, bucket, key = await bucket_in_the_first_set(world)
        name, copied = key(), key()
        data = content((1, 3 * SIZE))
        upload = await store.create_upload(bucket, name, b"")
        choices, sets = [], []
        for number in range(1, 4):
            if number == 2:
                fill_up(world, 0)
                await trio.sleep(2)
            piece = data[(number - 1) * SIZE : number * SIZE]
            part = await store.put_part(
                bucket, name, upload, number, part_request(piece, Random(1))
            )
            sets.append(part.set_id)
            choices.append(PartChoice(number=number, etag=part.etag))
        assert sets == [0, 1, 1]
        summary = BodySummary(etag="v", attributes=b"")
        await store.complete_upload(bucket, name, upload, choices, lambda _, __: summary)
        await read(store, bucket, name, 3 * SIZE)
        found = await store.get(bucket, name)
        source = await object_source(found)
        request = put_request((1, 3 * SIZE), Random(1), source=source)
        version = await store.put(bucket, copied, request)
        await source.aclose()
        assert version.parts[0].set_id == 1
        await read(store, bucket, copied, 3 * SIZE)

    run(work)


def test_a_drive_that_only_votes_takes_no_bodies():
    async def work(world):
        store, bucket, key = await bucket_in_the_first_set(world)
        fill_up(world, 0, 1)
        await trio.sleep(2)
        assert world.bare[0][0].state is DriveState.READONLY
        version = await store.put(bucket, key(), put_request((1, SIZE), Random(1)))
        assert (version.parts[0].set_id, version.parts[0].staged) == (0, 0b111110)

    run(work, Plan(sets=1))


def test_a_listing_raises_quorum_error_if_one_of_several_sets_is_unavailable():
    """The error must not be wrapped in an exception group, which callers do not expect."""

    async def work(world):
        store, bucket, key = await bucket_in_the_first_set(world)
        await store.put(bucket, key(), put_request((1, 10), Random(1)))
        with pytest.raises(NotEmptyError):
            await store.delete_bucket(bucket)  # fences the bucket, which makes our record stale
        shown = await store.list(bucket, prefix=b"", delimiter=b"", start=b"", limit=9)
        assert len(shown.entries) == 1
        for drive in world.bare[1]:
            drive.fail("broken")
        await trio.sleep(2)
        with pytest.raises(QuorumError):
            await store.list(bucket, prefix=b"", delimiter=b"", start=b"", limit=9)

    run(work)


@bodies_leave_weak_sets()
def test_a_replacement_drive_queues_the_shards_of_remote_bodies_for_repair():
    limits = Limits(op_ttl_ms=2_000, max_put_ms=5_000)

    async def work(world):
        process = world.processes[world.nodes[0]]
        store, bucket, key = await bucket_in_the_first_set(world)
        fill_up(world, 0)
        await trio.sleep(2)
        versions = [
            await store.put(bucket, key(), put_request((1, SIZE), Random(1))) for _ in range(3)
        ]
        assert {version.parts[0].set_id for version in versions} == {1}
        await trio.sleep(20)  # until every drive has completed its reference checks
        old, place = world.bare[1][2], PositionRef(1, 2)
        node = world.node_of(old.drive_id)
        new = MemoryDrive(
            DriveId(b"N" * 16), world.runtime, world.nursery, set_id=1, position=2, limits=limits
        )
        world.processes[node].core._own()[new.drive_id] = DriveProxy(
            new, world.processes[node].died
        )
        replace = partial(begin_replacement, target=place, new=DriveRef(new.drive_id, node))
        await process.core.agreement.propose(process.core.registers, replace)
        old.vanish()
        with trio.fail_after(60):
            while not position_at(process.core.layout, place).voting:
                await process.core.agreement.wait_changed()
        await trio.sleep(10)
        queued_or_repaired = {data_id for data_id, _ in (*new.disk.index.heal, *new.disk.shards)}
        assert queued_or_repaired == {version.parts[0].data_id for version in versions}

    healing = HealingSettings(
        limits=limits, reference_seconds=1.0, reference_again_ms=1_000, reference_later_ms=2_000
    )
    run(work, Plan(sets=2, limits=limits, healing=healing))


def test_keys_in_a_set_that_a_node_does_not_know_yet_are_unavailable():
    async def work(world):
        store, behind = (world.processes[node] for node in world.nodes[:2])
        bucket = await store.store.create_bucket("sim", "me", b"")
        context = store.store.context
        key = next(b"%d" % n for n in range(99) if context.key_ref(bucket, b"%d" % n).set_id == 1)
        behind.core.agreement._put_in_force(
            msgspec.structs.replace(world.layout, partitions=world.layout.partitions[:1])
        )
        for size in (1, SIZE):
            with pytest.raises(UnavailableError, match="partition 1 is not known here yet"):
                await behind.store.put(bucket, key, put_request((1, size), Random(1)))
        with pytest.raises(UnavailableError):
            await behind.store.get(bucket, key)

    run(work)

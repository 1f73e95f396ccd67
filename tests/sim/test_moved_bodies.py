"""A node of version 1.0 moves bodies to another set. Readers follow them, and nothing is left behind."""

from random import Random

import pytest
import trio

from cluster.objects.model import Versioning
from tests.sim.background_work import run_cleanup
from tests.sim.quiet_moves import put_upload
from tests.sim.reading import read
from tests.sim.several_sets import SIZE, bucket_in_the_first_set, run
from tests.sim.timed_puts import holders
from tests.support.sim.content import content, put_request
from tests.support.version_1 import move_body

pytestmark = pytest.mark.sim


async def move(store, bucket, key, version_id=None):
    found = await store.get(bucket, key, version_id)
    await move_body(store.context, found._ref, found.version, 1)


async def parts_of(store, bucket, key, version_id=None):
    return tuple(await (await store.get(bucket, key, version_id)).parts())


def test_moved_bodies_are_read_from_their_new_set_and_collected_in_the_old_one():
    async def work(world):
        store, bucket, key = await bucket_in_the_first_set(world)
        world.nursery.start_soon(run_cleanup, world)
        single, upload, small = key(), key(), key()
        before = await store.put(bucket, single, put_request((1, SIZE), Random(1)))
        await put_upload(store, bucket, upload, SIZE)
        await store.put(bucket, small, put_request((1, 1000), Random(1)))
        old = [*before.parts, *await parts_of(store, bucket, upload)]
        assert {part.set_id for part in old} == {0}
        for name in (single, upload):
            await move(store, bucket, name)
        await trio.sleep(30)
        after = (await store.get(bucket, single)).version
        assert (after.version_ballot, after.etag, after.mtime_ms) == (
            before.version_ballot, before.etag, before.mtime_ms,
        )  # fmt: skip
        new = [*after.parts, *await parts_of(store, bucket, upload)]
        assert [holders(world, part, 1) for part in new] == [list(range(6))] * 4
        assert [holders(world, part, 0) for part in old] == [[]] * 4
        for name, size in ((single, SIZE), (upload, SIZE), (small, 1000)):
            await read(store, bucket, name, size)

    run(work)


@pytest.mark.long
def test_an_object_with_a_long_part_list_moves_under_its_readers_and_leaves_nothing_behind():
    size = 40 * 9000

    async def work(world):
        store, bucket, key = await bucket_in_the_first_set(world)
        world.nursery.start_soon(run_cleanup, world)
        name = key()
        await put_upload(store, bucket, name, size, 40)
        old, found = await parts_of(store, bucket, name), await store.get(bucket, name)
        begun = await (await store.get(bucket, name)).open(0, size)
        await move(store, bucket, name)
        await trio.sleep(60)
        new = await parts_of(store, bucket, name)
        assert [(p.number, p.etag) for p in new] == [(p.number, p.etag) for p in old]
        assert [holders(world, part, 1) for part in new] == [list(range(6))] * 40
        assert [holders(world, part, 0) for part in old] == [[]] * 40
        for reader in (begun, await found.open(0, size)):
            data = b""
            while (buffers := await reader.next()) is not None:
                data += b"".join(buffers)
            await reader.aclose()
            assert data == content((1, size))
        await store.delete(bucket, name)
        await trio.sleep(60)
        assert [holders(world, part, 1) for part in new] == [[]] * 40

    run(work)


@pytest.mark.long
def test_a_drive_that_missed_copies_of_listed_parts_gets_them():
    async def work(world):
        store, bucket, key = await bucket_in_the_first_set(world)
        name = key()
        await put_upload(store, bucket, name, 17 * 9000, 17)
        world.bare[1][2].faults.out_of_space = True
        await move(store, bucket, name)
        world.bare[1][2].faults.out_of_space = False
        await trio.sleep(90)
        new = await parts_of(store, bucket, name)
        assert {part.staged for part in new} == {0b111011}
        assert [holders(world, part, 1) for part in new] == [list(range(6))] * 17

    run(work)


@pytest.mark.parametrize("newer_versions", [0, 17])
def test_a_download_goes_on_when_its_object_has_moved(newer_versions):
    size = 12_000_000

    async def work(world):
        store, bucket, key = await bucket_in_the_first_set(world)
        world.nursery.start_soon(run_cleanup, world)
        bucket, name = await store.set_versioning(bucket, Versioning.ENABLED), key()
        version = await store.put(bucket, name, put_request((1, size), Random(1)))
        reader = await (await store.get(bucket, name)).open(0, size)
        data = b"".join(await reader.next())
        for _ in range(newer_versions):  # with these, the version moves to a spill register
            await store.put(bucket, name, put_request((2, 1), Random(1)))
        await trio.sleep(1)
        await move(store, bucket, name, version.version_id)
        await trio.sleep(30)
        assert holders(world, version.parts[0], 0) == []
        while (buffers := await reader.next()) is not None:
            data += b"".join(buffers)
        await reader.aclose()
        assert data == content((1, size))

    run(work)

"""Tests which requests a set accepts when its drives have no space for bodies or for records."""

from random import Random

import pytest
import trio

from cluster.base.errors import ExistsError, NotFoundError, StorageFullError
from cluster.drives.drive import DriveState
from cluster.objects.model import BodySummary, PartChoice
from cluster.objects.write import put
from tests.sim.one_bucket import fill_up, new_bucket, run
from tests.sim.reading import read
from tests.support.sim.content import part_request, put_request

pytestmark = pytest.mark.sim
SMALL, LARGE = 1_000, 200_000


async def fill_set(world, set_id, count=6):
    for drive in world.bare[set_id][:count]:
        drive.faults.out_of_space = True
    await trio.sleep(2)  # until every node has heard of it
    assert world.bare[set_id][0].state is DriveState.OUT_OF_SPACE


def test_a_full_set_refuses_a_small_body_but_takes_an_empty_one():
    async def work(world):
        store, bucket, key = await new_bucket(world)
        fill_up(world)
        await trio.sleep(2)
        with pytest.raises(StorageFullError):
            await store.put(bucket, key(), put_request((1, SMALL), Random(1)))
        await store.put(bucket, key(), put_request((1, 0), Random(1)))

    run(work)


def test_drives_that_are_out_of_space_refuse_new_objects_but_allow_deletions():
    """Otherwise their indexes would fill up, and the set could not even be read."""

    async def work(world):
        store, bucket, key = await new_bucket(world)
        names = {size: key() for size in (SMALL, LARGE)}
        for size, name in names.items():
            await store.put(bucket, name, put_request((1, size), Random(1)))
        uploading = key()
        upload = await store.create_upload(bucket, uploading, b"")
        part = await store.put_part(
            bucket, uploading, upload, 1, part_request(b"x" * SMALL, Random(1))
        )
        await fill_set(world, 0)
        staged = sum(len(drive.disk.shards) for drives in world.bare for drive in drives)
        for size in (0, SMALL, LARGE):
            with pytest.raises(StorageFullError, match="nearly out of space"):
                await store.put(bucket, key(), put_request((1, size), Random(1)))
        with pytest.raises(StorageFullError, match="nearly out of space"):
            await store.create_upload(bucket, key(), b"")
        with pytest.raises(StorageFullError, match="nearly out of space"):
            await store.put_part(
                bucket, uploading, upload, 2, part_request(b"y" * SMALL, Random(1))
            )
        assert staged == sum(len(d.disk.shards) for drives in world.bare for d in drives)

        for size, name in names.items():
            await read(store, bucket, name, size)
            await store.delete(bucket, name)
            with pytest.raises(NotFoundError):
                await store.get(bucket, name)
        summary = BodySummary(etag="v", attributes=b"")
        choices = [PartChoice(number=1, etag=part.etag)]
        await store.complete_upload(bucket, uploading, upload, choices, lambda _, __: summary)
        await store.delete(bucket, uploading)
        with pytest.raises(ExistsError):
            await store.create_bucket(bucket.name, "me", b"")
        await store.delete_bucket(bucket)
        with pytest.raises(StorageFullError, match="nearly out of space"):
            await store.create_bucket("other", "me", b"")

    run(work)


def test_a_minority_of_drives_out_of_space_gets_records_without_inline_bodies():
    """The other drives form a quorum, so the write succeeds and stores its data on them."""

    async def work(world):
        store, bucket, key = await new_bucket(world)
        await fill_set(world, 0, 2)
        name = key()
        version = await store.put(bucket, name, put_request((1, SMALL), Random(1)))
        assert (version.body, version.parts[0].k) == (None, 2)
        await read(store, bucket, name, SMALL)
        world.crash(world.nodes[1])  # losing two drives must not cause an out-of-space error
        await trio.sleep(3)
        await store.put(bucket, key(), put_request((1, 0), Random(1)))

    run(work)


def test_a_put_succeeds_if_its_home_set_runs_out_of_space_after_staging(monkeypatch):
    """Its shards are already durable, and discarding them would cost more than a record."""

    async def work(world):
        store, bucket, key = await new_bucket(world)
        store_shards = put.store_shards

        async def store_and_fill(*args, **options):
            stored = await store_shards(*args, **options)
            for drive in world.bare[0]:
                drive.faults.out_of_space = True
            return stored

        monkeypatch.setattr(put, "store_shards", store_and_fill)
        name = key()
        await store.put(bucket, name, put_request((1, LARGE), Random(1)))
        assert world.bare[0][0].state is DriveState.OUT_OF_SPACE
        await read(store, bucket, name, LARGE)

    run(work)

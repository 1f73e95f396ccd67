"""Writes and listings in a store in which some drives are full or broken."""

from random import Random

import pytest
import trio

from cluster.base.errors import (
    NotEmptyError,
    QuorumError,
    StorageFullError,
)
from cluster.drives.drive import DriveState
from tests.sim.one_bucket import SIZE, fill_up, new_bucket, run
from tests.sim.reading import read
from tests.sim.timed_puts import timed_put
from tests.support.sim.content import put_request

pytestmark = pytest.mark.sim


@pytest.mark.parametrize("fault", ["broken", "full"])
def test_a_weak_store_takes_a_weaker_code_or_refuses(fault):
    async def work(world):
        store, bucket, key = await new_bucket(world)
        if fault == "full":
            fill_up(world, 2)
        else:
            for drive in world.bare[0][:2]:
                drive.fail(fault)
        await trio.sleep(2)
        name = key()
        (part,) = (await store.put(bucket, name, put_request((1, SIZE), Random(1)))).parts
        assert part.k < 4
        await read(store, bucket, name, SIZE)
        fill_up(world)
        await trio.sleep(2)
        with pytest.raises(StorageFullError):
            await store.put(bucket, key(), put_request((1, SIZE), Random(1)))

    run(work)


def test_a_put_fails_if_too_few_drives_are_left():
    async def work(world):
        await timed_put(world, SIZE)
        for node in world.nodes[1:]:
            world.crash(node)
        await trio.sleep(3)
        with pytest.raises(QuorumError):
            await timed_put(world, SIZE)

    run(work)


def test_a_drive_that_only_votes_takes_no_bodies():
    async def work(world):
        store, bucket, key = await new_bucket(world)
        fill_up(world, 1)
        await trio.sleep(2)
        assert world.bare[0][0].state is DriveState.READONLY
        version = await store.put(bucket, key(), put_request((1, SIZE), Random(1)))
        assert version.parts[0].staged == 0b111110

    run(work)


def test_a_listing_raises_quorum_error_if_the_drives_are_unavailable():
    """The error must not be wrapped in an exception group, which callers do not expect."""

    async def work(world):
        store, bucket, key = await new_bucket(world)
        await store.put(bucket, key(), put_request((1, 10), Random(1)))
        with pytest.raises(NotEmptyError):
            await store.delete_bucket(bucket)  # fences the bucket, which makes our record stale
        shown = await store.list(bucket, prefix=b"", delimiter=b"", start=b"", limit=9)
        assert len(shown.entries) == 1
        for drive in world.drives():
            drive.fail("broken")
        await trio.sleep(2)
        with pytest.raises(QuorumError):
            await store.list(bucket, prefix=b"", delimiter=b"", start=b"", limit=9)

    run(work)

"""Requests leave nothing to the cycle collector, whose pauses would hold up all others."""

import gc

import pytest
import trio

from tests.support.objects.local_store import noise, open_store, put_request, read_all

REQUESTS = 50


@pytest.mark.parametrize("size", [10, 100_000])
async def test_the_objects_of_a_request_are_freed_when_it_ends(tmp_path, size):
    async with open_store(tmp_path) as local:
        store = local.store
        bucket = await store.create_bucket("bucket", "me", b"")
        data = noise(size)
        gc.collect()
        gc.disable()
        try:
            for number in range(REQUESTS):
                key = b"%d" % number
                await store.put(bucket, key, put_request(data))
                assert await read_all(store, bucket, key) == data
                await store.delete(bucket, key)
            late = local.registers.timer._calls  # which wait a second for slow drives
            with trio.fail_after(60):
                while late:  # noqa: ASYNC110
                    await trio.sleep(0.05)
            # A cycle in a single request can leave fifty objects.
            assert gc.collect() < 10 * REQUESTS
        finally:
            gc.enable()

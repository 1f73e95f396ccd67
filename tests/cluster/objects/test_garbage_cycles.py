"""Requests leave nothing to the cycle collector, whose pauses would hold up all others."""

import contextlib
import gc
import weakref

import pytest
import trio
from msgspec.structs import replace

from tests.support.objects.local_store import noise, open_store, put_request, read_all

REQUESTS = 50


@pytest.mark.long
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


class BrokenSource:
    """The body of a client that hangs up after 5 MiB."""

    size_hint = 9 << 20
    _sent = 0

    async def readinto(self, buffer):
        await trio.lowlevel.checkpoint()
        if self._sent > 5 << 20:
            raise ConnectionResetError
        self._sent += len(buffer)
        return len(buffer)


async def test_a_failed_upload_is_freed_with_its_buffers(tmp_path):
    async with open_store(tmp_path) as local:
        bucket = await local.store.create_bucket("bucket", "me", b"")
        request = replace(put_request(b""), source=BrokenSource())
        source = weakref.ref(request.source)
        gc.disable()
        try:
            with contextlib.suppress(ConnectionResetError):
                await local.store.put(bucket, b"key", request)
            del request
            with trio.fail_after(10):
                while source() is not None:  # noqa: ASYNC110
                    await trio.sleep(0.05)
        finally:
            gc.enable()

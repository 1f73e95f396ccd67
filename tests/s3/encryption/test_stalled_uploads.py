"""An encrypted upload holds memory for the bytes that have arrived."""

import tracemalloc

import trio
import trio.testing

from s3.objects.encrypted import _EncryptingSource

UPLOADS = 100


class StalledBody:
    """Announces a gibibyte, and sends one byte."""

    size_hint = 1 << 30
    has_sent = False

    async def readinto(self, buffer):
        if self.has_sent:
            await trio.sleep_forever()
        self.has_sent = True
        return 1


async def test_a_stalled_upload_holds_no_whole_batch(nursery):
    buffer = memoryview(bytearray(1))
    tracemalloc.start()
    try:
        for _ in range(UPLOADS):
            nursery.start_soon(
                _EncryptingSource(None, StalledBody(), (), bytes(32), 256 << 10).readinto, buffer
            )
        await trio.testing.wait_all_tasks_blocked()
        held_bytes, _ = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert held_bytes / UPLOADS < 32 << 10

"""An encrypted upload holds memory for the bytes that have arrived, and waits if too many others hold some."""

import tracemalloc
from functools import partial

import attrs
import pytest
import trio
import trio.testing

from cluster.base.requesters import Requester
from s3.encryption.segments import SEGMENT
from s3.errors import S3Error
from s3.objects.encrypted import _EncryptingSource
from s3.shares import Shares
from tests.support.s3.client import Client
from tests.support.s3.keys import AES, Keys
from tests.support.s3.multipart import begin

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


@pytest.mark.parametrize("is_part", [False, True])
async def test_an_upload_for_which_there_is_no_memory_gets_slow_down(autojump_clock, is_part):
    client = Client(key_encryption_keys=Keys())
    shares = Shares(256 << 20)
    client.context = attrs.evolve(client.context, shares=shares)
    await client("PUT", "/bkt")
    query = f"partNumber=1&uploadId={await begin(client, **AES)}" if is_part else ""
    put = partial(client, "PUT", "/bkt/k", query, headers={} if is_part else AES)
    assert shares.encrypted_uploads.try_acquire(Requester("others"), 160)
    assert (await put(body=bytes(SEGMENT))).status == 200
    with pytest.raises(S3Error, match="SlowDown"):
        await put(body=bytes(SEGMENT + 1))


@pytest.mark.parametrize("is_part", [False, True])
async def test_a_copy_does_not_wait_for_the_uploads_of_others(autojump_clock, is_part):
    client = Client(key_encryption_keys=Keys())
    shares = Shares(256 << 20)
    client.context = attrs.evolve(client.context, shares=shares)
    await client("PUT", "/bkt")
    await client("PUT", "/bkt/source", body=bytes(SEGMENT + 1))
    query = f"partNumber=1&uploadId={await begin(client, **AES)}" if is_part else ""
    headers = {"x-amz-copy-source": "bkt/source"} | ({} if is_part else AES)
    assert shares.encrypted_uploads.try_acquire(Requester("others"), 160)
    assert (await client("PUT", "/bkt/k", query, headers=headers)).status == 200

"""A PUT receives data while it writes, buffers little for a slow client, and cleans up when it is abandoned."""

from pathlib import Path

import attrs
import pytest
import trio

from cluster.base.errors import NotFoundError
from cluster.drives.drive import Drive
from cluster.objects.model import BodySummary, PutRequest
from cluster.objects.settings import ObjectSettings
from tests.support.objects.faulty_drive import FaultyDrive
from tests.support.objects.local_store import Bytes, noise, open_store, put_request, read_all

MI = 1 << 20
STRIPE = 4 * 65536


class ClientGoneError(Exception):
    """The body broke off."""


@attrs.define
class Paced:
    """A body of zeros: `pause` seconds before each quarter of a stripe; breaks off after `size` bytes if asked."""

    size: int
    pause: float
    broken: bool = False
    asked: list[int] = attrs.field(factory=list)
    at: int = 0

    @property
    def size_hint(self) -> int | None:
        return None

    async def readinto(self, buffer: memoryview) -> int:
        await trio.sleep(self.pause)
        self.asked.append(len(buffer))
        if self.at == self.size and self.broken:
            raise ClientGoneError
        step = min(STRIPE // 4, len(buffer), self.size - self.at)
        buffer[:step] = bytes(step)
        self.at += step
        return step


def request_of(source: Paced) -> PutRequest:
    return PutRequest(source=source, summarize=lambda _: BodySummary(etag="v", attributes=b""))


async def test_a_slow_client_gets_a_buffer_of_one_stripe(tmp_path: Path) -> None:
    settings = ObjectSettings(client_seconds=0.01)
    async with open_store(tmp_path, settings=settings) as local:
        bucket = await local.store.create_bucket("bucket", "me", b"")
        source = Paced(size=20 * STRIPE, pause=0.005)
        await local.store.put(bucket, b"slow", request_of(source))
        # The first chunk probes the client's rate. After it, the PUT reads one stripe at a time.
        assert sum(size > STRIPE for size in source.asked) <= 4 * MI // (STRIPE // 4)


async def test_a_fast_client_gets_a_buffer_of_a_whole_chunk(tmp_path: Path) -> None:
    async with open_store(tmp_path, settings=ObjectSettings(client_seconds=600)) as local:
        bucket = await local.store.create_bucket("bucket", "me", b"")
        source = Paced(size=3 * 16 * STRIPE, pause=0)
        await local.store.put(bucket, b"fast", request_of(source))
        assert max(source.asked) == 4 * MI - STRIPE  # the first stripe has arrived before
        assert await read_all(local.store, bucket, b"fast") == bytes(source.size)


class CountingDrive(FaultyDrive):
    """Counts the calls that write to a stage."""

    calls = 0

    async def writing(self) -> None:
        self.calls += 1
        await super().writing()


@pytest.mark.parametrize("size", [STRIPE, MI])
async def test_a_body_of_up_to_a_megabyte_reaches_each_drive_by_one_call(
    tmp_path: Path, size: int
) -> None:
    drives: list[CountingDrive] = []

    def wrap(_: int, drive: Drive) -> Drive:
        drives.append(CountingDrive(drive))
        return drives[-1]

    async with open_store(tmp_path, wrap=wrap) as local:
        bucket = await local.store.create_bucket("bucket", "me", b"")
        await local.store.put(bucket, b"key", put_request(noise(size)))
        assert await read_all(local.store, bucket, b"key") == noise(size)
    assert {drive.calls for drive in drives} == {1}


async def test_a_truncated_body_leaves_nothing_behind(tmp_path: Path) -> None:
    async with open_store(tmp_path) as local:
        bucket = await local.store.create_bucket("bucket", "me", b"")
        for size in (0, 100, STRIPE, 3 * STRIPE, 9 * MI):
            with pytest.raises(ClientGoneError):
                await local.store.put(bucket, b"key", request_of(Paced(size, 0, broken=True)))
            with pytest.raises(NotFoundError):
                await local.store.get(bucket, b"key")


async def test_a_cancelled_put_gives_its_buffers_back(tmp_path: Path) -> None:
    async with open_store(tmp_path) as local:
        bucket = await local.store.create_bucket("bucket", "me", b"")
        for after in (0.0, 0.01, 0.05, 0.2):
            with trio.move_on_after(after):
                await local.store.put(bucket, b"key", request_of(Paced(200 * MI, 0.001)))
            assert local.used == 0


async def test_more_puts_than_buffers_wait_for_each_other(tmp_path: Path) -> None:
    settings = ObjectSettings(buffer_budget=6 * MI)
    async with open_store(tmp_path, settings=settings) as local:
        bucket = await local.store.create_bucket("bucket", "me", b"")
        with trio.fail_after(60):
            async with trio.open_nursery() as nursery:
                for number in range(8):
                    request = put_request(bytes(5 * MI + number))
                    nursery.start_soon(local.store.put, bucket, b"%d" % number, request)
            for number in range(8):
                found = await read_all(local.store, bucket, b"%d" % number)
                assert found == bytes(5 * MI + number)


@attrs.define
class Stalling(Bytes):
    """A body that pauses after `pause_at` bytes, until that read is cancelled."""

    pause_at: int | None = None

    async def readinto(self, buffer: memoryview) -> int:
        if self.pause_at == self.at:
            self.pause_at = None
            await trio.sleep_forever()
        most = len(buffer) if self.pause_at is None else self.pause_at - self.at
        return await super().readinto(buffer[:most])


@pytest.mark.parametrize("size", [2 * STRIPE, 3 * STRIPE])
async def test_a_slow_body_is_coded_again_with_smaller_stripes(tmp_path: Path, size: int) -> None:
    def wrap(position: int, drive: Drive) -> Drive:
        return FaultyDrive(drive, "filling" if position == 0 else "fine")

    settings = ObjectSettings(client_seconds=1)
    async with open_store(tmp_path, settings=settings, wrap=wrap) as local:
        bucket, data = await local.store.create_bucket("bucket", "me", b""), noise(size)
        source = Stalling(data, pause_at=2 * STRIPE - 5000)
        version = await local.store.put(bucket, b"key", request_of(source))
        assert version.parts[0].k == 3
        assert await read_all(local.store, bucket, b"key") == data

"""Shards in the page cache are read without a thread, and all shards are read into one buffer of the pool."""

import contextlib
from pathlib import Path
from random import Random

import pytest
import trio

from cluster.drives.drive import DriveError, ShardMissingError
from cluster.engine.local.file_system.file_ops import FileOps
from cluster.engine.local.shards.page_cache import CachedFileOps
from tests.cluster.objects.page_cache import MI, forget_pages, open_cached
from tests.support.objects.local_store import noise, put_request, read_all, read_range


@pytest.fixture(autouse=True)
def all_is_cached(monkeypatch: pytest.MonkeyPatch) -> None:
    """Some file systems cannot tell what they have in memory."""
    monkeypatch.setattr(CachedFileOps, "open_read", FileOps.open_read)


async def test_cached_bodies_are_read_without_the_drives_threads(tmp_path: Path) -> None:
    async with open_cached(tmp_path) as cached:
        for size in (66_000, 300_001, MI, 9 * MI + 5):
            data, rng = noise(size), Random(size)
            await cached.local.store.put(cached.bucket, b"key", put_request(data))
            found = await cached.local.store.get(cached.bucket, b"key")
            for _ in range(10):
                start, stop = sorted(rng.sample(range(size + 1), 2))
                assert await read_range(found, start, stop) == data[start:stop]
            assert await read_range(found, 0, size) == data
            assert cached.count() == 0


async def test_uncached_data_is_read_from_the_drives(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    forget_pages(monkeypatch)
    async with open_cached(tmp_path) as cached:
        data = noise(5 * MI)
        await cached.local.store.put(cached.bucket, b"key", put_request(data))
        assert await read_all(cached.local.store, cached.bucket, b"key") == data
        assert cached.count() >= 8


@pytest.mark.parametrize("missing", [0, 1])
async def test_reads_from_the_drives_reuse_one_buffer(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, missing: int
) -> None:
    async def miss(*_: object) -> None:
        raise ShardMissingError("missing")

    forget_pages(monkeypatch)
    async with open_cached(tmp_path) as cached:
        store, data, memories = cached.local.store, noise(MI), []
        await store.put(cached.bucket, b"key", put_request(data))
        found = await store.get(cached.bucket, b"key")
        for drive in cached.drives[:missing]:
            monkeypatch.setattr(drive.inner, "read_blocks", miss)
        for _ in range(3):
            async with contextlib.aclosing(await found.open(0, MI)) as reader:
                buffers = await reader.next()
                assert b"".join(buffers) == data
                assert missing or len(buffers) == 1
                # Decoded blocks have their own memory.
                memories += [buffer.obj for n, buffer in enumerate(buffers) if n % 4 >= missing]
        assert all(memory is memories[0] for memory in memories)


@pytest.mark.parametrize("end", ["hangs", "fails"])
async def test_a_late_drive_never_writes_into_the_buffer_of_another_reader(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, end: str
) -> None:
    kept_buffers = []

    async def keep_buffers(header, first, lengths, room):
        kept_buffers.append(room)
        if end == "hangs":
            await trio.sleep_forever()
        raise DriveError("its thread does not return")

    forget_pages(monkeypatch)
    async with open_cached(tmp_path, stall_seconds=0.2) as cached:
        store, data = cached.local.store, noise(MI)
        await store.put(cached.bucket, b"key", put_request(data))
        with monkeypatch.context() as patch:
            patch.setattr(cached.drives[1].inner, "read_blocks", keep_buffers)
            assert await read_all(store, cached.bucket, b"key") == data
        found = await store.get(cached.bucket, b"key")
        async with contextlib.aclosing(await found.open(0, MI)) as reader:
            checked = await reader.next()
            for block in kept_buffers[0]:
                block[:] = bytes(len(block))
            assert b"".join(checked) == data


@pytest.mark.parametrize("source", ["cache", "drives"])
async def test_readers_never_see_each_others_bytes(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, source: str
) -> None:
    """Buffers are reused by other readers while clients are slow or disconnect."""
    if source == "drives":
        forget_pages(monkeypatch)
    async with open_cached(tmp_path, buffer_budget=24 * MI, client_seconds=0.01) as cached:
        store, rng = cached.local.store, Random(7)
        bodies = {b"%d" % n: noise((5, 2, 9)[n % 3] * MI + n, n) for n in range(6)}
        for key, data in bodies.items():
            await store.put(cached.bucket, key, put_request(data))

        async def read(key: bytes, patience: int, seconds: float) -> None:
            data, at = bodies[key], 0
            reader = await (await store.get(cached.bucket, key)).open(0, len(data))
            try:
                while (buffers := await reader.next()) is not None and patience:
                    patience -= 1
                    taken = buffers[0][: rng.randrange(1, 3 * MI)]
                    assert bytes(taken) == data[at : at + len(taken)]
                    at += len(taken)
                    reader.give_back([b for b in (buffers[0][len(taken) :], *buffers[1:]) if b])
                    await trio.sleep(seconds)
                assert not patience or at == len(data)
            finally:
                await reader.aclose()

        async with trio.open_nursery() as nursery:
            for _ in range(24):
                key = rng.choice(list(bodies))
                patience = rng.choice([1, 3, 1000])
                nursery.start_soon(read, key, patience, rng.choice([0, 0.005, 0.03]))


async def test_a_corrupt_block_in_the_page_cache_is_not_served_and_is_queued_for_repair(
    tmp_path: Path,
) -> None:
    async with open_cached(tmp_path) as cached:
        data, drive = noise(MI), cached.drives[1].inner
        await cached.local.store.put(cached.bucket, b"key", put_request(data))
        (path,) = drive.root.glob("shards/*/*")
        content = bytearray(path.read_bytes())
        content[1000] ^= 1
        path.write_bytes(content)
        assert await read_all(cached.local.store, cached.bucket, b"key") == data
        assert cached.drives[1].reads == 1
        while not (await drive.status()).missing_shards:  # noqa: ASYNC110
            await trio.sleep(0.01)

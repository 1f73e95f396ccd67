"""A chunk in the page cache is read by one thread into a buffer of the pool; what is unusual is read as any other chunk."""

import contextlib
import threading
from collections.abc import AsyncIterator
from pathlib import Path
from random import Random

import attrs
import pytest
import trio

from cluster.drives.drive import DriveError, ShardMissingError
from cluster.drives.local.file_ops import CachedFileOps
from cluster.objects.settings import ObjectSettings
from tests.objects.faulty_drive import FaultyDrive
from tests.objects.local_store import noise, open_store, put_request, read_all, read_range
from tests.waiting import until

MI = 1 << 20


@pytest.fixture(autouse=True)
def all_is_cached(monkeypatch: pytest.MonkeyPatch) -> None:
    """Some file systems cannot tell what they have in memory."""
    monkeypatch.setattr(CachedFileOps, "_read_flags", 0)


class CountingDrive(FaultyDrive):
    """Counts the reads that are not of the page cache."""

    reads = 0

    async def reading(self) -> None:
        self.reads += 1
        await super().reading()


@attrs.frozen
class Cached:
    local: object
    drives: list[CountingDrive]
    bucket: object

    def count(self) -> int:
        return sum(drive.reads for drive in self.drives)


@contextlib.asynccontextmanager
async def open_cached(
    root: Path, *, cached_seconds: float = 60.0, **settings: float
) -> AsyncIterator[Cached]:
    settings["cached_seconds"] = cached_seconds  # a busy machine is no hung disk
    settings |= {"straggler_min_seconds": 60.0, "straggler_max_seconds": 60.0}
    drives: list[CountingDrive] = []

    def wrap(_, drive):
        drives.append(CountingDrive(drive))
        return drives[-1]

    async with open_store(root, settings=ObjectSettings(**settings), wrap=wrap) as local:
        yield Cached(local, drives, await local.store.create_bucket("bucket", "me", b""))


@pytest.mark.parametrize("size", [66_000, 300_001, MI, 9 * MI + 5])
async def test_cached_bodies_are_read_without_the_drives_threads(tmp_path: Path, size: int) -> None:
    async with open_cached(tmp_path) as cached:
        data, rng = noise(size), Random(size)
        await cached.local.store.put(cached.bucket, b"key", put_request(data))
        found = await cached.local.store.get(cached.bucket, b"key")
        for _ in range(10):
            start, stop = sorted(rng.sample(range(size + 1), 2))
            assert await read_range(found, start, stop) == data[start:stop]
        assert await read_range(found, 0, size) == data
        assert cached.count() == 0


def forget_pages(monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(*_: object) -> int:
        raise BlockingIOError(11, "not in the page cache")

    monkeypatch.setattr(CachedFileOps, "read", refuse)


async def test_what_is_not_cached_is_read_from_the_drives(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    forget_pages(monkeypatch)
    async with open_cached(tmp_path) as cached:
        data = noise(5 * MI)
        await cached.local.store.put(cached.bucket, b"key", put_request(data))
        assert await read_all(cached.local.store, cached.bucket, b"key") == data
        assert cached.count() >= 8


@pytest.mark.parametrize("missing", [0, 1])
async def test_reads_from_the_drives_use_one_buffer_again_and_again(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, missing: int
) -> None:
    async def miss(*_: object) -> None:
        raise ShardMissingError("missing")

    forget_pages(monkeypatch)
    async with open_cached(tmp_path, hedge_share=0, stall_seconds=60) as cached:
        store, data, memories = cached.local.store, noise(MI), []
        await store.put(cached.bucket, b"key", put_request(data))
        found = await store.get(cached.bucket, b"key")
        for drive in cached.drives[:missing]:
            monkeypatch.setattr(drive.inner, "read_blocks", miss)
        for _ in range(3):
            async with contextlib.aclosing(await found.open(0, MI)) as reader:
                buffers = await reader.next()
                assert b"".join(buffers) == data
                memories += [
                    buffer.obj for n, buffer in enumerate(buffers) if n % 4 >= missing
                ]  # not the decoded ones
        assert all(memory is memories[0] for memory in memories)


@pytest.mark.parametrize("end", ["hangs", "fails"])
async def test_a_drive_that_writes_too_late_writes_into_no_buffer_of_another_reader(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, end: str
) -> None:
    rooms = []

    async def keep_room(header, first, lengths, room):
        rooms.append(room)
        if end == "hangs":
            await trio.sleep_forever()
        raise DriveError("its thread does not return")

    forget_pages(monkeypatch)
    async with open_cached(tmp_path) as cached:
        store, data = cached.local.store, noise(MI)
        await store.put(cached.bucket, b"key", put_request(data))
        with monkeypatch.context() as patch:
            patch.setattr(cached.drives[1].inner, "read_blocks", keep_room)
            assert await read_all(store, cached.bucket, b"key") == data
        found = await store.get(cached.bucket, b"key")
        async with contextlib.aclosing(await found.open(0, MI)) as reader:
            checked = await reader.next()
            rooms[0][:] = bytes(len(rooms[0]))
            assert b"".join(checked) == data


@pytest.mark.parametrize("source", ["cache", "drives"])
async def test_readers_never_see_each_others_bytes(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, source: str
) -> None:
    """Buffers change hands while clients are slow, and give up."""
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
                    assert taken == data[at : at + len(taken)]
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


async def test_a_hung_disk_delays_one_read_and_is_avoided_by_the_next(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    let_go, opened, open_read = threading.Event(), list[str](), CachedFileOps.open_read

    def hang(self: CachedFileOps, path: Path) -> int:
        if "d1" in path.parts:
            opened.append(path.name)
            let_go.wait(120)
        return open_read(self, path)

    async with open_cached(tmp_path, cached_seconds=0.5) as cached:
        data = noise(MI)
        await cached.local.store.put(cached.bucket, b"key", put_request(data))
        monkeypatch.setattr(CachedFileOps, "open_read", hang)
        try:
            with trio.fail_after(60):
                for _ in range(5):
                    assert await read_all(cached.local.store, cached.bucket, b"key") == data
            running = cached.drives[1].inner._threads.running
            # Chores come and go, and may be older than the read.
            await until(lambda: running.count == 1 and running.oldest(0.0)[1] == "a read of a file")
            assert len(opened) == 1
        finally:
            let_go.set()


async def test_a_thread_that_begins_too_late_writes_into_no_buffer_of_another_reader(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    late = []

    async def begin_late(_: object, work: object) -> None:
        late.append(work)
        await trio.sleep_forever()

    async with open_cached(tmp_path, cached_seconds=0.2) as cached:
        store, first, second = cached.local.store, noise(MI, 1), noise(MI, 2)
        await store.put(cached.bucket, b"first", put_request(first))
        await store.put(cached.bucket, b"second", put_request(second))
        with monkeypatch.context() as patch:
            patch.setattr(type(cached.local.runtime), "offload_io", begin_late)
            assert await read_all(store, cached.bucket, b"first") == first
        found = await store.get(cached.bucket, b"second")
        async with contextlib.aclosing(await found.open(0, MI)) as reader:
            checked = await reader.next()
            for work in late:
                work()
            assert b"".join(checked) == second

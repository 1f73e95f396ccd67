"""Rebuilt shard files are the lost ones, byte for byte, whether the others are read directly or by their drives."""

import threading

import pytest
import trio
from msgspec.structs import replace

from cluster.base.errors import CorruptError
from cluster.base.estimates import DecayingSum
from cluster.engine.local.file_system.file_ops import FileOps
from cluster.engine.local.shards.files import shard_path
from tests.cluster.objects.page_cache import MI, open_cached
from tests.cluster.objects.rebuilding import lose_and_rebuild
from tests.support.objects.local_store import noise, put_request


async def put(cached, size):
    """Returns the register and the part of a new object, and its files by position."""
    store = cached.local.store
    await store.put(cached.bucket, b"key", put_request(noise(size)))
    ref = store.context.key_ref(cached.bucket, b"key")
    (part,) = (await cached.local.registers.read(ref)).state.live.parts
    return (
        ref,
        part,
        [shard_path(root, part.data_id, p) for p, root in enumerate(cached.local.paths)],
    )


@pytest.mark.parametrize(
    "size", [66_001, MI, 4 * MI + 3, pytest.param(9 * MI + 5, marks=pytest.mark.long)]
)
async def test_any_positions_are_rebuilt(tmp_path, size):
    async with open_cached(tmp_path) as cached:
        stored = await put(cached, size)
        for lost in ([0], [3], [5], [1, 4], [2, 3], [4, 5]):
            await lose_and_rebuild(cached, *stored, lost)


async def test_files_of_this_node_are_read_without_the_drives_threads(tmp_path):
    async with open_cached(tmp_path) as cached:
        await lose_and_rebuild(cached, *await put(cached, 3 * MI + 1), [0])
        assert [drive.reads for drive in cached.drives] == [0] * 6


@pytest.mark.parametrize("is_cut", [False, True])
async def test_a_damaged_source_is_left_out_and_queued_for_repair(tmp_path, is_cut):
    async with open_cached(tmp_path) as cached:
        ref, part, files = await put(cached, MI)
        good = files[1].read_bytes()
        files[1].write_bytes(good[:100_000] + (b"" if is_cut else b"rotten" + good[100_006:]))
        await lose_and_rebuild(cached, ref, part, files, [0])
        with trio.fail_after(60):
            while not (await cached.drives[1].status()).missing_shards:  # noqa: ASYNC110 - a commit
                await trio.sleep(0.01)


async def test_rebuilt_bytes_that_do_not_match_the_record_are_not_written(tmp_path):
    async with open_cached(tmp_path) as cached:
        ref, part, files = await put(cached, MI)
        with pytest.raises(CorruptError):
            await lose_and_rebuild(cached, ref, replace(part, digest_root=bytes(16)), files, [0])
        assert not files[0].exists()


async def test_consecutive_chunks_are_read_from_all_sources_at_once(tmp_path, monkeypatch):
    together, open_file = threading.Barrier(3 * 4), FileOps.open_direct

    def meet(self, path):
        together.wait(60)
        return open_file(self, path)

    async with open_cached(tmp_path, stall_seconds=120.0) as cached:
        stored = await put(cached, 9 * MI)
        monkeypatch.setattr(FileOps, "open_direct", meet)
        monkeypatch.setattr(DecayingSum, "read", lambda *_: 64 * MI)  # as after fast reads
        await lose_and_rebuild(cached, *stored, [0])


async def test_a_body_larger_than_the_memory_is_rebuilt(tmp_path):
    async with open_cached(tmp_path, buffer_budget=16 * MI) as cached:
        await lose_and_rebuild(cached, *await put(cached, 25 * MI), [1, 4])
        assert cached.local.store.context.buffers.used == 0


async def test_a_read_that_hangs_does_not_hold_up_the_repair(tmp_path, monkeypatch):
    let_go, open_file = threading.Event(), FileOps.open_direct

    def hang(self, path):
        let_go.wait(120)
        return open_file(self, path)

    async with open_cached(tmp_path, stall_seconds=0.2) as cached:
        stored = await put(cached, MI)
        monkeypatch.setattr(FileOps, "open_direct", hang)
        try:
            with trio.fail_after(60):
                await lose_and_rebuild(cached, *stored, [0])
        finally:
            let_go.set()

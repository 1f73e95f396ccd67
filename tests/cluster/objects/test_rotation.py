"""Parity rotates over the drives, and a rotated body is read, rebuilt and salvaged like any other (ADR 91)."""

from itertools import combinations, count

import pytest

from cluster.engine.local.shards.files import shard_path
from cluster.engine.os_errors import StorageFailure
from cluster.erasure.codec import CODEC, codec_for
from cluster.erasure.rotation import rotate_codec, split_codec
from cluster.offline.drives import OfflineDrive, OfflineDrives
from cluster.offline.shards import OfflineShards
from tests.cluster.objects.page_cache import MI, forget_pages, open_cached
from tests.cluster.objects.rebuilding import lose_and_rebuild
from tests.support.objects.local_store import noise, put_request, read_all


def rotation_of(key, number=1):
    return split_codec(rotate_codec(CODEC, key, number, 6))[1]


def key_with(rotation):
    return next(key for key in (b"%d" % n for n in count()) if rotation_of(key) == rotation)


async def put(cached, key, data):
    store = cached.local.store
    await store.put(cached.bucket, key, put_request(data))
    ref = store.context.key_ref(cached.bucket, key)
    (part,) = (await cached.local.registers.read(ref)).state.live.parts
    return (
        ref,
        part,
        [shard_path(root, part.data_id, p) for p, root in enumerate(cached.local.paths)],
    )


def test_the_parts_of_an_upload_get_different_rotations():
    """The tests that damage the first drives also rely on this key having its data there."""
    assert [rotation_of(b"key", number) for number in range(1, 8)] == [0, 1, 2, 3, 4, 5, 0]


@pytest.mark.parametrize(("k", "m"), [(1, 1), (1, 2), (2, 1), (4, 2), (3, 3)])
def test_shard_i_is_at_position_i_plus_the_rotation(k, m):
    plain, n = noise(k * 10), k + m
    shards = [plain[at : at + 10] for at in range(0, k * 10, 10)] + codec_for(k, m).parity(plain)
    for rotation in range(1, n):
        codec = codec_for(k, m, f"{CODEC}@{rotation}")
        blocks = {(number + rotation) % n: shard for number, shard in enumerate(shards)}
        for lost in combinations(range(n), m):
            kept = {p: block for p, block in blocks.items() if p not in lost}
            assert b"".join(codec.decode(kept, 10)) == plain
            assert codec.rebuild(kept, 10, lost) == [blocks[p] for p in lost]


async def test_all_drives_serve_reads_and_nothing_is_decoded(tmp_path, monkeypatch):
    forget_pages(monkeypatch)
    monkeypatch.setattr("cluster.objects.hedging._SLOW_SECONDS", 60)
    monkeypatch.delattr("cluster.objects.read.chunk_read.assemble")
    async with open_cached(tmp_path) as cached:
        for key in map(key_with, range(6)):
            await put(cached, key, data := noise(MI))
            assert await read_all(cached.local.store, cached.bucket, key) == data
        assert [drive.reads for drive in cached.drives] == [4] * 6


@pytest.mark.long
@pytest.mark.parametrize(("rotation", "size"), [(1, 300_001), (3, 4 * MI + 3), (5, MI)])
async def test_a_rotated_body_is_rebuilt_read_and_salvaged(tmp_path, rotation, size):
    async with open_cached(tmp_path) as cached:
        local, key, data = cached.local, key_with(rotation), noise(size)
        ref, part, files = await put(cached, key, data)
        assert data[:1000] in files[rotation].read_bytes()
        for lost in ([0, 5], [1, 2], [3], [4]):
            await lose_and_rebuild(cached, ref, part, files, lost)
        files[0].unlink()
        files[rotation].unlink()
        assert await read_all(local.store, cached.bucket, key) == data
        drives = [OfflineDrive(path=d.root, drive=d.drive_id, index=None) for d in local.drives]
        layout = local.store.context.layout()
        offline = OfflineShards(
            layout, OfflineDrives(cluster=layout.cluster, drives=drives, problems=())
        )
        assert b"".join(offline.read_part(ref.row, part)) == data


async def test_a_body_with_fewer_data_shards_is_rotated_too(tmp_path):
    async with open_cached(tmp_path) as cached:
        for drive in cached.local.drives[3:5]:
            drive.health.fail(StorageFailure("broken"))
        _, part, _ = await put(cached, key_with(4), data := noise(MI))
        assert (part.k, part.codec) == (3, f"{CODEC}@4")
        assert await read_all(cached.local.store, cached.bucket, key_with(4)) == data


async def test_a_body_of_one_stripe_is_not_rotated(tmp_path):
    async with open_cached(tmp_path) as cached:
        _, part, _ = await put(cached, key_with(2), noise(MI // 4))
        assert part.codec == CODEC

"""Two broken drives of six and damaged files are invisible to clients, and failed requests leave nothing behind."""

import contextlib
import itertools
import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import attrs
import pytest
import trio
from msgspec.structs import replace

from cluster.base.errors import (
    CorruptError,
    NotEmptyError,
    NotFoundError,
    StorageFullError,
    UnavailableError,
)
from cluster.drives.drive import Drive
from cluster.erasure.rotation import shard_positions
from cluster.erasure.shard_format import block_crc, block_offset
from cluster.objects.buckets import catalog
from cluster.objects.model import Bucket, Versioning, VersionPosition
from cluster.objects.read.get import PartsReader, cut_piece
from cluster.objects.settings import ObjectSettings
from cluster.register.messages import Body, Query, ReadBody
from tests.support.objects.faulty_drive import FaultyDrive, Mode
from tests.support.objects.local_store import (
    LocalStore,
    noise,
    open_store,
    put_request,
    read_all,
    read_range,
)
from tests.support.s3.client import Client

MI = 1 << 20
# A test that damages two shards needs all the others. Tests with hung drives wait for the whole timeout.
PATIENT = ObjectSettings(lag_seconds=10.0, stage_seconds=20.0, stall_seconds=5.0)
QUICK = ObjectSettings(lag_seconds=0.5, stage_seconds=10.0, stall_seconds=0.5)
SIZES = [100, 50_000, 300_000, 5 * MI]
PAIRS = list(itertools.combinations(range(6), 2))


@attrs.frozen
class Faulty:
    local: LocalStore
    drives: list[FaultyDrive]
    bucket: Bucket

    def set(self, mode: Mode, *positions: int) -> None:
        for drive in self.drives:
            drive.mode = "fine"
        for position in positions:
            self.drives[position].mode = mode


@asynccontextmanager
async def open_faulty(root: Path, settings: ObjectSettings = PATIENT) -> AsyncIterator[Faulty]:
    drives: list[FaultyDrive] = []

    def wrap(_: int, drive: Drive) -> Drive:
        drives.append(FaultyDrive(drive))
        return drives[-1]

    async with open_store(root, settings=settings, wrap=wrap) as local:
        bucket = await local.store.create_bucket("bucket", "root", b"")
        yield Faulty(local, drives, bucket)


@pytest.mark.parametrize(
    ("mode", "pairs"),
    [
        ("faulty", PAIRS),
        ("gone", PAIRS[::3]),
        ("full", PAIRS[1::3]),
        ("filling", PAIRS[2::3]),
        ("broken-stages", PAIRS[::-3]),
    ],
)
async def test_two_broken_drives_are_tolerated(
    tmp_path: Path, mode: Mode, pairs: list[tuple[int, int]]
) -> None:
    async with open_faulty(tmp_path) as faulty:
        store = faulty.local.store
        for number, lost in enumerate(pairs):
            size = SIZES[number % len(SIZES)]
            key = b"%d" % number
            faulty.set("fine")
            await store.put(faulty.bucket, b"before" + key, put_request(noise(size)))
            faulty.set(mode, *lost)
            await store.put(faulty.bucket, key, put_request(noise(size, 2)))
            assert await read_all(store, faulty.bucket, key) == noise(size, 2)
            assert await read_all(store, faulty.bucket, b"before" + key) == noise(size)
            faulty.set("faulty", *((p + 1) % 6 for p in lost[:1]))
            assert await read_all(store, faulty.bucket, key) == noise(size, 2)


@pytest.mark.long
@pytest.mark.parametrize("mode", ["hung", "hung-stages", "hung-reads"])
@pytest.mark.parametrize("lost", [(0, 1), (2, 5)])
async def test_two_hung_drives_are_tolerated(
    tmp_path: Path, mode: Mode, lost: tuple[int, int]
) -> None:
    async with open_faulty(tmp_path, QUICK) as faulty:
        store = faulty.local.store
        faulty.set(mode, *lost)
        for size in SIZES:
            await store.put(faulty.bucket, b"key", put_request(noise(size, 2)))
            assert await read_all(store, faulty.bucket, b"key") == noise(size, 2)


async def test_three_broken_drives_fail_the_put_and_leave_no_visible_object(tmp_path: Path) -> None:
    async with open_faulty(tmp_path) as faulty:
        store = faulty.local.store
        await store.put(faulty.bucket, b"old", put_request(b"old"))
        for size in SIZES:
            for mode in ("faulty", "gone", "broken-stages"):
                if size <= 4096 and mode != "faulty":
                    continue  # no shards; and what some drives accepted may yet be chosen
                faulty.set(mode, 0, 2, 4)
                with pytest.raises(UnavailableError):
                    await store.put(faulty.bucket, b"new", put_request(noise(size)))
                with pytest.raises(UnavailableError):
                    await store.put(faulty.bucket, b"old", put_request(noise(size)))
            faulty.set("fine")
            with pytest.raises(NotFoundError):
                await store.get(faulty.bucket, b"new")
            assert await read_all(store, faulty.bucket, b"old") == b"old"


@pytest.mark.parametrize("mode", ["full", "filling"])
async def test_full_drives_are_distinguished_from_broken_ones(tmp_path: Path, mode: Mode) -> None:
    async with open_faulty(tmp_path) as faulty:
        store = faulty.local.store
        await store.put(faulty.bucket, b"old", put_request(b"old"))
        faulty.set(mode, 0, 2, 4)
        for size in SIZES:
            if mode == "full" or size > 4096:
                with pytest.raises(StorageFullError):
                    await store.put(faulty.bucket, b"new", put_request(noise(size)))
        assert await read_all(store, faulty.bucket, b"old") == b"old"
        await store.delete(faulty.bucket, b"old")
        with pytest.raises(NotFoundError):
            await store.get(faulty.bucket, b"old")


def shard_files(local: LocalStore, position: int) -> list[Path]:
    return sorted(path for path in (local.paths[position] / "shards").glob("*/*") if path.is_file())


def flip(path: Path, offset: int) -> None:
    with path.open("r+b") as file:
        file.seek(offset)
        byte = file.read(1)
        file.seek(offset)
        file.write(bytes([byte[0] ^ 0xFF]))


async def repairs(local: LocalStore) -> list[int]:
    await local.wait_for_commits()
    return [(await drive.status()).missing_shards for drive in local.drives]


@pytest.mark.parametrize("damage", ["delete", "flip-block", "flip-footer", "cut"])
async def test_damaged_files_are_read_correctly_and_queued_for_repair(
    tmp_path: Path, damage: str
) -> None:
    # A hedged read could finish before the read that finds the damage, which is then cancelled.
    async with open_faulty(tmp_path, attrs.evolve(PATIENT, hedge_share=0.0)) as faulty:
        local, data = faulty.local, noise(5 * MI + 3)
        await local.store.put(faulty.bucket, b"key", put_request(data))
        assert await repairs(local) == [0] * 6
        for position in (0, 3):
            (path,) = shard_files(local, position)
            match damage:
                case "delete":
                    path.unlink()
                case "flip-block":
                    flip(path, 70_000)
                case "flip-footer":
                    flip(path, path.stat().st_size - 30)
                case _:
                    os.truncate(path, 100_000)
        assert await read_all(local.store, faulty.bucket, b"key") == data
        found = await repairs(local)
        assert found[0] == 1
        if damage != "flip-footer":  # nobody had to read the footer at 3
            assert found == [1, 0, 0, 1, 0, 0]


@pytest.mark.long
@pytest.mark.parametrize("mode", ["fine", "hung-read"])
@pytest.mark.parametrize("size", [200_000, MI, 5 * MI])
async def test_wrong_bytes_with_valid_checksums_are_detected(
    tmp_path: Path, size: int, mode: Mode
) -> None:
    async with open_faulty(tmp_path) as faulty:
        local, data = faulty.local, noise(size)
        version = await local.store.put(faulty.bucket, b"key", put_request(data))
        part = version.parts[0]
        for position in (1, 4):
            path = shard_files(local, position)[0]
            length = min(part.block, -(-size // part.k))
            forged = noise(length, position)
            with path.open("r+b") as file:
                file.seek(block_offset(0, part.block))
                file.write(forged + block_crc(part.data_id, position, 0, forged))
        faulty.set(mode, 1)  # one that was late is asked again when the search needs it
        assert await read_all(local.store, faulty.bucket, b"key") == data
        with trio.fail_after(60):  # the drives record them after the read has returned
            while await repairs(local) != [0, 1, 0, 0, 1, 0]:  # noqa: ASYNC110 - drives tell nobody
                await trio.sleep(0.01)


async def test_three_damaged_shards_are_an_error_and_never_wrong_bytes(tmp_path: Path) -> None:
    async with open_faulty(tmp_path) as faulty:
        local = faulty.local
        await local.store.put(faulty.bucket, b"key", put_request(noise(MI)))
        for position in (0, 1, 5):
            flip(shard_files(local, position)[0], 70_000)
        with pytest.raises((CorruptError, UnavailableError)):
            await read_all(local.store, faulty.bucket, b"key")


async def test_bad_blocks_in_all_shards_are_tolerated_if_their_stripes_differ(
    tmp_path: Path,
) -> None:
    async with open_faulty(tmp_path) as faulty:
        local, data = faulty.local, noise(MI + 5)
        await local.store.put(faulty.bucket, b"key", put_request(data))
        for position in range(6):
            flip(shard_files(local, position)[0], 1000 + position // 2 * 70_000)
        assert await read_all(local.store, faulty.bucket, b"key") == data


async def test_a_read_of_superseded_shards_does_not_retry_forever(tmp_path: Path) -> None:
    async with open_faulty(tmp_path) as faulty:
        local = faulty.local
        await local.store.put(faulty.bucket, b"key", put_request(noise(MI)))
        found = await local.store.get(faulty.bucket, b"key")
        await local.store.put(faulty.bucket, b"key", put_request(b"new"))
        for position in range(6):
            for path in shard_files(local, position):
                path.unlink()
        with pytest.raises(UnavailableError, match="replaced or deleted"):
            await found.open(0, MI)


async def test_a_reader_releases_its_buffers_before_it_waits_for_more(tmp_path: Path) -> None:
    """Otherwise, waiting readers would together hold far more than the budget."""
    async with open_faulty(tmp_path) as faulty:
        local = faulty.local
        data = noise(12 * MI)
        await local.store.put(faulty.bucket, b"key", put_request(data))
        reader = await (await local.store.get(faulty.bucket, b"key")).open(0, len(data))
        given = await reader.next()
        assert given is not None
        assert b"".join(given) == data[: 4 * MI]
        assert await reader.next() is not None
        assert not given
        await reader.aclose()
        assert local.used == 0


@pytest.mark.parametrize("share", [0.03, 0.0])
async def test_a_hedged_read_does_not_wait_for_a_stalled_drive(
    tmp_path: Path, share: float
) -> None:
    settings = attrs.evolve(PATIENT, stall_seconds=30.0 if share else 0.6, hedge_share=share)
    async with open_faulty(tmp_path, settings) as faulty:
        data = noise(MI)
        await faulty.local.store.put(faulty.bucket, b"key", put_request(data))
        for position in (0, 2):
            faulty.set("hung-reads", position)
            began = trio.current_time()
            assert await read_all(faulty.local.store, faulty.bucket, b"key") == data
            assert (trio.current_time() - began < settings.stall_seconds) == (share > 0)


async def test_a_hedged_read_does_not_wait_for_the_digests_of_a_stalled_drive(
    tmp_path: Path,
) -> None:
    settings = attrs.evolve(PATIENT, stall_seconds=600.0, hedge_share=0.03)
    async with open_faulty(tmp_path, settings) as faulty:
        data = noise(5 * MI)
        await faulty.local.store.put(faulty.bucket, b"key", put_request(data))
        found = await faulty.local.store.get(faulty.bucket, b"key")
        faulty.set("hung-reads", shard_positions(found.version.parts[0].codec, 6)[0])
        with trio.fail_after(60):
            assert await read_range(found, 0, MI) == data[:MI]


@pytest.mark.long
@pytest.mark.parametrize("mode", ["faulty", "gone", "hung"])
async def test_deleting_a_bucket_tolerates_two_failed_drives_but_not_three(
    tmp_path: Path, mode: Mode
) -> None:
    async with open_faulty(tmp_path) as faulty:
        store = faulty.local.store
        await store.put(faulty.bucket, b"key", put_request(b"data"))
        faulty.set(mode, 0, 3)
        with pytest.raises(NotEmptyError):
            await store.delete_bucket(faulty.bucket)
        bucket = await store.get_bucket("bucket")
        await store.delete(bucket, b"key")
        if mode != "hung":  # a quorum that stays silent is waited for longer than a test may take
            faulty.set(mode, 0, 3, 5)
            with pytest.raises(UnavailableError):
                await store.delete_bucket(bucket)
        faulty.set(mode, 1, 2)  # these were fenced, those at 0 and 3 were not
        with contextlib.suppress(NotFoundError):  # the first lookup finishes a deletion
            await store.delete_bucket(bucket)
        with pytest.raises(NotFoundError):
            await store.get_bucket("bucket")
        faulty.set("fine")
        with pytest.raises(NotFoundError):
            await store.put(bucket, b"key", put_request(b"data"))
        assert [found.name for found in await store.list_buckets()] == []


async def test_a_client_that_repeats_a_deletion_after_503_is_told_that_the_bucket_is_gone(
    tmp_path: Path,
) -> None:
    async with open_faulty(tmp_path) as faulty:
        client = Client(faulty.local.store)
        faulty.set("broken-fences", *range(6))
        assert (await client.refused("DELETE", "/bucket")).code == "ServiceUnavailable"
        faulty.set("fine")
        assert (await client("DELETE", "/bucket")).status == 204
        assert (await client.refused("DELETE", "/bucket")).code == "NoSuchBucket"


async def test_a_change_of_mode_that_was_not_fenced_is_completed_by_its_repetition(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with open_faulty(tmp_path) as faulty:
        store, old = faulty.local.store, faulty.bucket
        fence_cover = catalog.fence_cover

        async def only_once(*args):
            await fence_cover(*args)
            faulty.set("broken-fences", *range(6))

        with monkeypatch.context() as patch:
            patch.setattr(catalog, "fence_cover", only_once)
            with pytest.raises(UnavailableError):
                await store.set_versioning(old, Versioning.ENABLED)
        assert (await store.get_bucket("bucket")).versioning is Versioning.ENABLED
        # The change was not acknowledged, so a request with the old record may still use the old
        # mode.
        assert (await store.put(old, b"key", put_request(b"null"))).version_id is None
        faulty.set("fine")
        await store.set_versioning(old, Versioning.ENABLED)
        assert (await store.put(old, b"key", put_request(b"named"))).version_id is not None
        page = await store.list_versions(
            old, prefix=b"", delimiter=b"", start=VersionPosition(b""), limit=10
        )
        assert len(page.entries) == 2


async def test_a_document_whose_content_no_drive_has_is_an_error(tmp_path: Path) -> None:
    @attrs.define(eq=False)
    class WithoutBodies(FaultyDrive):
        requests: int = 0

        def submit(self, request, reply) -> None:
            self.requests += 1
            assert self.requests < 20, "the read does not end"
            if isinstance(request, ReadBody):
                reply(Body(None))
            elif isinstance(request, Query):
                super().submit(replace(request, bodies=False), reply)
            else:
                super().submit(request, reply)

    async with open_store(tmp_path, wrap=lambda _, drive: WithoutBodies(drive)) as local:
        await local.registers.write_document(b"name", b"content")
        with pytest.raises(UnavailableError, match="content of the document name"):
            await local.registers.read_document(b"name")


async def test_a_reader_does_not_list_all_chunks_in_advance(tmp_path: Path) -> None:
    async with open_faulty(tmp_path) as faulty:
        store, data = faulty.local.store, noise(9 * MI)
        await store.put(faulty.bucket, b"key", put_request(data))
        found = await store.get(faulty.bucket, b"key")
        huge = replace(found.version.parts[0], size=5 << 30)
        reader = PartsReader(
            store.context, found._ref, [cut_piece(store.context, huge, 0, huge.size)], {}
        )
        assert len(reader._pieces) == 1
        assert await read_range(found, MI + 1, 9 * MI - 1) == data[MI + 1 : -1]

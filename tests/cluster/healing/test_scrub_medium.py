"""The scrubber finds damage that the page cache hides, in the index and in every other file of a drive."""

import errno
import os
import random
from contextlib import closing
from pathlib import Path

import pytest
import trio

from cluster.drives.drive import DriveState
from cluster.drives.throttle import BackgroundSettings
from cluster.engine.index.rows import Batch
from cluster.engine.index.sqlite import INDEX_FILE, PAGE_BYTES
from cluster.engine.local.file_system.file_ops import FileOps
from cluster.engine.local.scrub.small_files import SMALL_FILES
from cluster.state.durable_files import write_private
from tests.support.drives.benches import LocalBench
from tests.support.healing.scrubbing import scrub, status_of
from tests.support.waiting import until

FAULTS = {"unreadable": None, "zeros": bytes(PAGE_BYTES), "garbage": b"junk" * (PAGE_BYTES // 4)}
LOG = f"{INDEX_FILE}-wal"


class BadDisk(FileOps):
    """A disk whose bad pages affect only direct reads while `is_cached` is true. A write repairs a file."""

    def __init__(self):
        self.bad, self.reads, self.is_cached, self._direct = {}, [], True, set()

    def open_direct(self, path):
        self._direct.add(fd := super().open_direct(path))
        return fd

    def close(self, fd):
        self._direct.discard(fd)
        super().close(fd)

    def append(self, fd, offset, buffers):
        self.bad.pop((name_of(fd), 1), None)
        return super().append(fd, offset, buffers)

    def read(self, fd, buffers, offset):
        count = super().read(fd, buffers, offset)
        if fd in self._direct or not self.is_cached:
            self.reads.append((name_of(fd), offset, count))
            for (name, page), fault in self.bad.items():
                at = (page - 1) * PAGE_BYTES - offset
                if name == name_of(fd) and 0 <= at < count:
                    if FAULTS[fault] is None:
                        raise OSError(errno.EIO, os.strerror(errno.EIO))
                    buffers[0][at : at + PAGE_BYTES] = FAULTS[fault]
        return count

    def index_reads(self):
        return [(offset, count) for name, offset, count in self.reads if name == INDEX_FILE]


def name_of(fd):
    return Path(f"/proc/self/fd/{fd}").readlink().name


@pytest.fixture
def bench(tmp_path):
    bench = LocalBench(tmp_path)
    bench.tools = BadDisk()
    return bench


def fill(drive, count=600):
    drive.directory.apply(Batch(bodies={n: random.randbytes(3000) for n in range(1, count)}))
    drive.directory.checkpoint(0, 1 << 30)


def read_bodies(drive):
    with closing(drive.directory.open_reader()) as index:
        return index.small_bodies(range(1, 600))


def empty(drive, count=600):
    drive.directory.apply(Batch(drop_bodies=list(range(1, count))))
    while drive.directory.reclaim(0):
        pass


@pytest.mark.parametrize("fault", FAULTS)
async def test_exactly_the_bad_pages_of_the_index_are_counted_and_repaired(bench, fault):
    async with bench.open() as drive:
        fill(drive)
        last = (bench.root / INDEX_FILE).stat().st_size // PAGE_BYTES
        pages, repaired = [1, *range(100, 120), 256, 257, last], []
        rewrite, before = drive.directory.repair.rewrite, read_bodies(drive)
        drive.directory.repair.rewrite = lambda some: repaired.extend(some) or rewrite(some)
        bench.tools.bad = {(INDEX_FILE, page): fault for page in pages}
        assert await scrub(bench, drive) == len(pages)
        assert repaired == pages
        assert read_bodies(drive) == before
        assert drive.health.errors.summarize().recent == len(pages)


@pytest.mark.parametrize("fault", FAULTS)
async def test_a_damaged_log_is_checkpointed_from_the_cache_and_replaced(bench, fault):
    async with bench.open() as drive:
        bodies = {n: random.randbytes(3000) for n in range(1, 400)}
        drive.directory.apply(Batch(bodies=bodies))
        bench.tools.bad[LOG, 300] = fault
        assert await scrub(bench, drive) == 1
        assert (bench.root / LOG).stat().st_size < 100 * PAGE_BYTES
        assert drive.state is DriveState.ACTIVE
        bench.crash()
    async with bench.open() as drive:
        assert {n: drive.directory.writer.body(n) for n in bodies} == bodies


@pytest.mark.parametrize("is_cached", [True, False])
@pytest.mark.parametrize("fault", FAULTS)
async def test_small_files_are_rewritten_in_place(bench, fault, is_cached):
    def describe():
        return [(path.stat().st_ino, path.read_bytes()) for path in paths]

    paths = [bench.root / name for name in SMALL_FILES]
    for path in paths[4:]:
        path.write_text(f'{{"name": "{path.name}"}}')
    async with bench.open() as drive:
        before, bench.tools.is_cached = describe(), is_cached
        bench.tools.bad = {(name, 1): fault for name in SMALL_FILES}
        assert await scrub(bench, drive) == len(SMALL_FILES)
        assert (bench.tools.bad, describe()) == ({}, before)


async def test_a_repair_never_undoes_the_replacement_of_a_small_file(bench):
    write_private(path := bench.root / "key-share", b"old")
    async with bench.open() as drive:
        bench.tools.bad[path.name, 1] = "garbage"
        assert drive.directory.small_files.check(path.name)
        write_private(path, b"new")
        bench.tools.bad.clear()
        drive.directory.small_files.rewrite(path.name)
        assert (await scrub(bench, drive), path.read_bytes()) == (0, b"new")


async def test_an_unreadable_ballast_is_given_up(bench):
    (bench.root / "ballast").write_bytes(bytes(4 * PAGE_BYTES))
    async with bench.open() as drive:
        bench.tools.bad["ballast", 2] = "unreadable"
        assert [await scrub(bench, drive), await scrub(bench, drive)] == [1, 0]


async def test_holes_are_skipped(bench):
    async with bench.open() as drive:
        fill(drive, 3000)
        empty(drive, 3000)
        assert await scrub(bench, drive) == 0
        assert 0 < sum(count for _, count in bench.tools.index_reads()) < 6 << 20


@pytest.mark.long
async def test_checkpoints_and_new_holes_cause_no_false_alarm(bench):
    async with bench.open() as drive, trio.open_nursery() as nursery:

        def churn():
            for _ in range(30):
                fill(drive)
                empty(drive)

        nursery.start_soon(trio.to_thread.run_sync, churn)
        while nursery.child_tasks:
            for name in LOG, INDEX_FILE:
                assert not (await drive._medium.check_piece((name, 0))).corruptions


async def test_the_scrub_of_the_index_resumes_after_a_restart(bench):
    switch = bench.settings.background
    async with bench.open() as drive:
        fill(drive)
        drive.directory.replace_log()
        switch.apply(BackgroundSettings(scrub_request=1, mib_per_second=0.1))
        await until(lambda: status_of(drive).share > 0.1)
    switch.apply(BackgroundSettings(scrub_request=1))
    async with bench.open() as drive:
        await until(lambda: status_of(drive).share == 1)
    assert [offset >> 20 for offset, _ in bench.tools.index_reads()] == [0, 1, 2]


async def test_findings_are_still_reported_if_their_repair_restarts_the_scrub(bench):
    token = trio.lowlevel.current_trio_token()
    async with bench.open() as drive:

        def repair(_):
            bench.tools.bad.clear()
            trio.from_thread.run_sync(drive.start_scrub, trio_token=token)
            return []

        drive.directory.repair.rewrite = repair
        bench.tools.bad[INDEX_FILE, 1] = "unreadable"
        assert [await scrub(bench, drive), await scrub(bench, drive)] == [1, 0]

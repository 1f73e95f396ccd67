"""The free pages of an index return to the file system, and no page that anybody can still read is touched (I29)."""

import errno
import os
import threading
from contextlib import suppress
from random import Random

import apsw
import attrs
import pytest

from cluster.base.ids import DriveId
from cluster.engine.index.file_format.free_list import find_first_trunk, offset_of
from cluster.engine.index.rows import Batch
from cluster.engine.index.sqlite import CHECKSUM_VFS, INDEX_FILE, PAGE_BYTES, Index
from cluster.engine.local.directory import DriveDirectory
from cluster.engine.local.file_system.file_ops import FileOps, allocated_bytes
from cluster.engine.local.space import free_pages
from tests.support.drives.benches import LocalBench
from tests.support.waiting import until

MIB = 1 << 20
ALL = range(1, 301)  # 18 MiB, which is more than four trunks


class Files(FileOps):
    """Calls `before_hole` before each hole."""

    def before_hole(self):
        pass

    def punch_hole(self, fd, offset, length):
        self.before_hole()
        super().punch_hole(fd, offset, length)


class Store:
    """An index that starts with the bodies in ALL, together with its expected contents."""

    def __init__(self, root):
        self.path, self.files, self.numbers = root / INDEX_FILE, Files(), set()
        self.drive = DriveDirectory(
            root, DriveId(bytes(16)), self.files, CHECKSUM_VFS, ballast_bytes=0
        )
        self.change(ALL)
        self.drive.checkpoint(0, 0)

    def change(self, added=(), dropped=()):
        self.drive.apply(Batch(bodies={n: body(n) for n in added}, drop_bodies=set(dropped)))
        self.numbers = (self.numbers | set(added)) - set(dropped)

    def reclaim(self):
        while self.drive.reclaim(0):
            pass

    @property
    def allocated(self):
        return allocated_bytes(self.path.stat())

    @property
    def reclaimable(self):
        return self.drive.free_pages.measure(self.drive.writer.spare_bytes())

    def verify(self):
        self.drive.checkpoint(0, 0)
        check = self.drive.open_check()
        try:
            check.check_pages()
            assert [n for n in self.numbers if check.body(n) != body(n)] == []
        finally:
            check.close()


def body(number):
    return b"%09d," % number * 6000


@pytest.fixture
def store(tmp_path, monkeypatch):
    monkeypatch.setattr(free_pages, "_STEP_TRUNKS", 1)
    opened = Store(tmp_path)
    yield opened
    opened.drive.close()
    opened.drive.release()


@pytest.mark.parametrize("dropped", [ALL, ALL[::2], ALL[:-1]], ids=["all", "half", "not the last"])
def test_the_space_of_deleted_rows_returns_and_can_be_used_again(store, dropped):
    full = store.allocated
    store.change(dropped=dropped)
    freed = len(dropped) * len(body(0))
    assert store.reclaimable > 0.9 * freed
    assert store.drive.reclaim(0), "a step is bounded"
    store.reclaim()
    assert store.allocated < full - 0.9 * freed
    assert store.reclaimable < MIB // 8
    store.verify()
    store.change(dropped)
    store.verify()
    assert store.path.stat().st_size < full + MIB


@pytest.mark.parametrize("refill", ["kept", "dropped in the same batch"])
def test_a_pass_does_not_continue_from_a_trunk_that_has_left_the_list(store, refill):
    store.change(dropped=ALL)
    assert store.drive.reclaim(0)
    assert store.drive.reclaim(0)
    store.change(ALL, () if refill == "kept" else ALL[:200])
    store.reclaim()
    store.verify()


def test_pages_that_a_commit_reuses_during_a_step_are_not_lost(store):
    store.change(dropped=ALL)
    store.drive.writer.limit_log(PAGE_BYTES)  # every commit tries to checkpoint

    def refill():
        if not store.numbers:
            store.change(ALL)  # it would wait for ever if a step blocked commits

    store.files.before_hole = refill
    store.reclaim()
    assert store.numbers
    store.verify()


def test_a_reader_keeps_the_pages_of_its_snapshot(store):
    check = store.drive.open_check()
    with check._snapshot():
        assert check.body(1) == body(1)
        store.change(dropped=ALL)
        with pytest.raises(apsw.BusyError):
            store.reclaim()
        assert all(check.body(number) == body(number) for number in ALL)
    check.close()
    store.reclaim()
    assert store.allocated < MIB


def test_steps_run_beside_a_writer_that_frees_and_reuses_pages(store):
    def write():
        rng = Random(1)
        for _ in range(25):
            flipped = set(rng.sample(ALL, rng.choice((3, 150))))
            store.change(flipped - store.numbers, flipped & store.numbers)

    store.drive.writer.limit_log(MIB)
    writer = threading.Thread(target=write)
    writer.start()
    try:
        while writer.is_alive():
            with suppress(apsw.BusyError):  # the writer is checkpointing, and a drive would retry
                store.drive.reclaim(0)
    finally:
        writer.join()
    store.reclaim()
    store.reclaim()
    store.verify()
    assert store.reclaimable < MIB // 8


def test_a_damaged_trunk_is_reported_instead_of_followed(store):
    store.change(dropped=ALL[:100])
    store.drive.checkpoint(0, 0)
    full, fd = store.allocated, store.drive.free_pages._fd
    trunk = find_first_trunk(os.pread(fd, PAGE_BYTES, 0))
    os.pwrite(fd, (2).to_bytes(4), offset_of(trunk) + 8)  # a page in use, as its first leaf
    with pytest.raises(apsw.CorruptError, match="checksum"):
        store.reclaim()
    assert store.allocated == full


@pytest.mark.parametrize("code", [errno.EOPNOTSUPP, errno.EINVAL])
def test_without_holes_the_free_pages_stay_available_for_rows(store, code):
    def refuse():
        raise OSError(code, os.strerror(code))

    store.files.before_hole = refuse
    store.change(dropped=ALL)
    store.reclaim()
    assert not store.drive.free_pages.is_supported
    assert store.reclaimable - store.drive.free_pages.residue > 16 * MIB


async def test_a_drive_returns_the_free_pages_that_it_finds_at_its_start(tmp_path):
    bench = LocalBench(tmp_path)
    bench.settings = attrs.evolve(bench.settings, collect_seconds=0.05)
    index = Index(bench.root, writable=True)
    index.apply(Batch(bodies={number: body(number) for number in ALL}))
    index.apply(Batch(drop_bodies=set(ALL)))
    index.close()
    assert allocated_bytes(index.path.stat()) > 16 * MIB
    async with bench.open():
        await until(lambda: allocated_bytes(index.path.stat()) < 2 * MIB)

"""The journal of a store of one drive: copies of the open drive, damage, and journals that must not be used (I39)."""

import errno
import itertools
import os
import shutil
from contextlib import closing, contextmanager
from pathlib import Path
from random import Random

import apsw
import pytest

from cluster.access.key_encryption_keys import KEY_ENCRYPTION_KEYS_DOCUMENT
from cluster.access.master_key import ESCROW_DOCUMENT
from cluster.access.records import KEYS, ROOT
from cluster.access.rotation import ROTATION_DOCUMENT
from cluster.base.clock import Ballot
from cluster.drives.disk_errors import DiskErrorKind
from cluster.engine.index import whole_tables
from cluster.engine.index.group_commit import COMMIT_SEQ
from cluster.engine.index.rows import Batch, HeadRow, ShardRow, pack_bodies
from cluster.engine.index.sqlite import CHECKSUM_VFS, INDEX_FILE, PAGE_BYTES, Index
from cluster.engine.local.directory import DriveDirectory
from cluster.engine.local.file_system.file_ops import FileOps
from cluster.engine.local.index_damage.journal import writer
from cluster.engine.local.index_damage.journal.entries import JOURNAL_FILE, wall_ms
from cluster.engine.local.index_damage.journal.retention import RETENTION_MS, find_deadline
from cluster.engine.local.index_damage.journal.scrub import JournalScrub
from cluster.engine.local.index_damage.journal.writer import JOURNAL_DUE, RewriteInterruptedError
from cluster.engine.local.index_damage.journal_tasks import is_too_long
from cluster.engine.os_errors import DamagedIndexError
from cluster.layout.encoding import encode_layout
from cluster.register.counts import Counts
from cluster.register.keys import object_row, system_row
from cluster.register.messages import LIVE
from cluster.register.records import EMPTY
from tests.support.drives.file_copy import copy_slowly
from tests.support.drives.index_batches import some_batch
from tests.support.topology.layouts import drive_ref, make_layout

ALONE, GROWN = encode_layout(make_layout(1, 1, 1, 0)), encode_layout(make_layout(1, 2, 1, 1))


class Files(FileOps):
    """Fails the reads, writes or syncs of the journal on request, and knows how much of it is durable."""

    failing, code, durable_bytes = "", errno.EIO, 0

    def append(self, fd, offset, buffers):
        self._check("append")
        return super().append(fd, offset, buffers)

    def read(self, fd, buffers, offset):
        if Path(f"/proc/self/fd/{fd}").readlink().name == JOURNAL_FILE:
            self._check("read")
        return super().read(fd, buffers, offset)

    def sync_file(self, fd):
        self._check("sync")
        self.durable_bytes = os.fstat(fd).st_size

    def _check(self, call):
        if self.failing == call:
            raise OSError(self.code, os.strerror(self.code))


def open_drive(root, files=None, **options):
    drive = drive_ref(1, 0).drive
    return DriveDirectory(root, drive, files or Files(), CHECKSUM_VFS, ballast_bytes=0, **options)


def close(directory, *, cleanly=True):
    if cleanly:
        directory.apply(Batch(ctl={"clean": b"1"}))
    directory.close(checkpoint=cleanly)
    directory.release()


@contextmanager
def opened(root, **options):
    directory = open_drive(root, **options)
    try:
        yield directory
    finally:
        close(directory)


def dump(directory):
    tables = sorted({*whole_tables.TABLES, "usage"} - {"ctl"})
    run = directory.writer.connection.execute
    return hash(tuple(tuple(run(f"SELECT * FROM {table}")) for table in tables))


class Store:
    """An open drive that makes random commits, and remembers its content after each."""

    def __init__(self, root, seed=0, layout=ALONE, *, has_journal=True):
        root.mkdir()
        self.root, self.rng, self.files = root, Random(seed), Files()
        self.directory, self.states = open_drive(root, self.files), [0]
        self._rowids, self._bodies = itertools.count(1), {}
        self.commit(Batch(ctl={"layout": layout}))
        self.write(10)
        if layout == ALONE and has_journal:
            self.rewrite()
        self.write(10)

    @property
    def last(self):
        return len(self.states) - 1

    def commit(self, batch):
        batch.ctl[COMMIT_SEQ] = b"%d" % len(self.states)
        self.directory.apply(batch)
        self.states.append(dump(self.directory))

    def write(self, commits):
        for _ in range(commits):
            batch = some_batch(self.rng, itertools.count())
            batch.heads, batch.bodies, batch.drop_bodies, batch.recheck_garbage = (
                {},
                {},
                set(),
                False,
            )
            batch.shards = [
                ShardRow(
                    data_id=row.data_id,
                    position=row.position,
                    owner=row.owner,
                    payload_bytes=1,
                    body=self._add_body(batch),
                )
                for row in batch.shards[:1]
            ]
            batch.drop_shards = []
            for number in self.rng.sample(range(200), 3):
                self._put(batch, object_row(b"b" * 16, b"%d" % number))
            self.commit(batch)

    def _add_body(self, batch):
        batch.bodies[rowid := next(self._rowids)] = self.rng.randbytes(
            self.rng.choice([9] * 9 + [5000])
        )
        return rowid

    def _put(self, batch, row):
        batch.drop_bodies.add(self._bodies.get(row, 0))
        self._bodies[row] = self._add_body(batch)
        bodies, counts = pack_bodies([(bytes(16), self._bodies[row])]), Counts(1, 1, 0, 0, 9, 9)
        batch.heads[row] = HeadRow(
            row, Ballot(len(self.states), 0, 0), LIVE, self.rng.randbytes(200), bodies, counts
        )

    def rewrite(self):
        while self.directory.rewrite_journal():
            pass

    def copy_to(self, target):
        for _ in copy_slowly(self.root, target, self.rng):
            self.write(self.rng.randrange(3))
            if self.rng.random() < 0.4:
                self.directory.checkpoint(0, self.rng.choice([0, 1 << 30]))
            for _ in range(self.rng.randrange(8) * self.directory.journal.is_wanted):
                self.directory.rewrite_journal()

    def cut_power(self):
        close(self.directory, cleanly=False)
        os.truncate(self.root / JOURNAL_FILE, self.files.durable_bytes)


@pytest.fixture
def store(tmp_path):
    return Store(tmp_path / "drive")


def overwrite(path, offset, data):
    with path.open("r+b") as file:
        os.pwrite(file.fileno(), data, offset)


SEEDS = [*range(2), *(pytest.param(seed, marks=pytest.mark.long) for seed in range(2, 60))]


@pytest.mark.parametrize("seed", SEEDS)
def test_a_copy_of_an_open_drive_is_one_of_its_states_during_the_copy(tmp_path, monkeypatch, seed):
    monkeypatch.setattr(whole_tables, "_PIECE_ROWS", 7)
    store, backup = Store(tmp_path / "drive", seed), tmp_path / "backup"
    store.copy_to(backup)
    first = store.last
    store.copy_to(backup)
    last = store.last
    store.write(3)
    close(store.directory, cleanly=seed % 2)
    list(copy_slowly(backup, store.root, store.rng))
    for root in backup, store.root:
        with opened(root, acknowledged=last) as restored:
            assert first <= restored.durable <= last
            assert dump(restored) == store.states[restored.durable]
            assert restored.restored_ms
            assert not restored.rollback


@pytest.mark.parametrize("seed", SEEDS)
def test_a_copy_of_one_of_several_drives_has_every_key_or_is_refused(tmp_path, seed):
    store = Store(tmp_path / "drive", seed, GROWN)
    before = dict(store.directory.writer.checked_heads(b"", None, 999))
    store.copy_to(tmp_path / "copy")
    close(store.directory)
    try:
        restored = open_drive(tmp_path / "copy")
    except apsw.Error:
        with pytest.raises(apsw.Error):
            open_drive(tmp_path / "copy")
    else:
        found = restored.writer.heads(list(before))
        assert all(found[row].ballot >= head.ballot for row, head in before.items())
        close(restored)


@pytest.mark.parametrize("fault", ["garbage", "zeros", "older", "neighbour"])
@pytest.mark.parametrize("step", [9, pytest.param(1, marks=pytest.mark.long)])
def test_no_page_of_the_index_is_needed(store, fault, step):
    index = store.root / INDEX_FILE
    store.directory.checkpoint(0, 0)
    older = index.read_bytes()
    store.write(10)
    close(store.directory)
    for at in range(0, len(older), step * PAGE_BYTES):
        source = {
            "garbage": b"\xa5" * len(older),
            "zeros": bytes(len(older)),
            "older": older,
            "neighbour": older[PAGE_BYTES:],
        }
        overwrite(index, at, source[fault][at : at + PAGE_BYTES])
        with opened(store.root, acknowledged=store.last) as directory:
            assert (dump(directory), directory.rollback) == (store.states[-1], "")
            assert not directory.restored_ms


@pytest.mark.parametrize("lost", ["meta.db", "meta.db*", "meta.db-[wl]*", 0.0, 0.5, 0.999])
def test_no_commit_is_lost_with_the_index_or_its_log_after_a_crash(store, lost):
    store.directory.checkpoint(0, 0)
    store.write(5)
    close(store.directory, cleanly=False)
    log = store.root / f"{INDEX_FILE}-wal"
    if isinstance(lost, float):
        overwrite(log, int(log.stat().st_size * lost), b"damage")
    for path in store.root.glob(str(lost)):
        path.unlink()
    with opened(store.root) as directory:
        assert (dump(directory), directory.durable) == (store.states[-1], store.last)
        assert directory.journal.is_current


@pytest.mark.parametrize("cleanly", [True, False])
def test_an_ordinary_restart_keeps_the_index_and_the_journal(store, cleanly):
    close(store.directory, cleanly=cleanly)
    with opened(store.root) as directory:
        assert directory.journal.is_current
        assert not directory.prepared.rebuilt_because


@pytest.mark.parametrize("is_moved", [False, True])
def test_commits_that_a_power_failure_takes_from_the_journal_are_kept(store, tmp_path, is_moved):
    store.cut_power()
    root = shutil.copytree(store.root, tmp_path / "moved") if is_moved else store.root
    with opened(root) as directory:
        assert dump(directory) == store.states[-1]
        assert not directory.journal.is_current
    (root / INDEX_FILE).unlink()
    with opened(root) as directory:
        assert "lacks the last commits" in directory.rollback


@pytest.mark.parametrize("lost", ["meta.db*", "meta.db-[wl]*", "nothing"])
def test_a_damaged_end_of_the_journal_is_a_loss_unless_the_index_has_its_commits(store, lost):
    store.directory.checkpoint(0, 0)
    store.write(5)
    close(store.directory, cleanly=False)
    journal = store.root / JOURNAL_FILE
    overwrite(journal, journal.stat().st_size - 20, b"damage")
    for path in store.root.glob(lost):
        path.unlink()
    with opened(store.root) as directory:
        assert bool(directory.rollback) == (directory.durable < store.last) == (lost != "nothing")


def test_a_loss_is_reported_although_the_opening_fails_after_the_rebuild(store):
    class FailingFiles(Files):
        def open_update(self, path):
            raise OSError(errno.EMFILE, "too many open files")

    close(store.directory, cleanly=False)
    journal = store.root / JOURNAL_FILE
    overwrite(journal, journal.stat().st_size - 20, b"damage")
    (store.root / INDEX_FILE).unlink()
    with pytest.raises(OSError, match="too many"):
        open_drive(store.root, FailingFiles())
    assert (store.root / INDEX_FILE).exists()
    with opened(store.root) as directory:
        assert (
            directory.restored_ms
        )  # as for a copy, the start reports from when on changes are missing


def test_a_rebuild_after_a_power_failure_says_what_may_be_missing(store):
    store.cut_power()
    (store.root / INDEX_FILE).unlink()
    with opened(store.root) as directory:
        assert "the last second" in directory.prepared.rebuilt_because


def test_a_change_of_a_system_register_is_durable_in_the_journal_at_once(store):
    row = system_row(b"access/key")
    store.commit(Batch(heads={row: HeadRow(row, Ballot(1, 0, 0), 0, b"revoked", b"")}))
    store.cut_power()
    (store.root / INDEX_FILE).unlink()
    with opened(store.root) as directory:
        assert dump(directory) == store.states[-1]


@pytest.mark.parametrize("is_moved", [False, True])
def test_the_commits_of_an_earlier_version_are_not_undone(store, tmp_path, is_moved):
    close(store.directory, cleanly=False)
    with closing(Index(store.root, writable=True)) as index:
        heads = dict.fromkeys(row.row for row in index.scan(b"", None, 999))
        index.apply(Batch(heads=heads, ctl={COMMIT_SEQ: b"99"}))
    with opened(
        shutil.copytree(store.root, tmp_path / "moved") if is_moved else store.root
    ) as directory:
        assert (directory.durable, directory.writer.count("head")) == (99, 0)


def test_a_copy_without_an_index_does_not_hide_the_commits_of_an_earlier_version(store, tmp_path):
    close(store.directory, cleanly=False)
    (store.root / INDEX_FILE).unlink()
    with opened(
        shutil.copytree(store.root, tmp_path / "copy"), acknowledged=99, unjournaled=99
    ) as directory:
        assert directory.rollback


def test_no_journal_is_used_after_the_store_has_grown(store):
    journal = (store.root / JOURNAL_FILE).read_bytes()
    store.commit(Batch(ctl={"layout": GROWN}))
    assert (store.root / JOURNAL_FILE).read_bytes() == b""
    close(store.directory)
    (store.root / JOURNAL_FILE).write_bytes(journal)
    (store.root / INDEX_FILE).unlink()
    with pytest.raises(apsw.CorruptError):
        open_drive(store.root, is_alone=False)


def test_a_journal_is_used_beside_a_drive_that_the_layout_does_not_list(store):
    close(store.directory)
    (store.root / INDEX_FILE).unlink()
    with pytest.raises(DamagedIndexError):
        open_drive(store.root, is_alone=False, acknowledged=store.last + 1)
    with opened(store.root, is_alone=False, acknowledged=store.last) as directory:
        assert (dump(directory), directory.rollback) == (store.states[-1], "")


@pytest.mark.parametrize("knows_commits", [False, True])
def test_a_journal_without_an_index_outlasts_a_fault_that_passes(store, knows_commits):
    close(store.directory)
    (store.root / INDEX_FILE).unlink()
    journal, acknowledged = store.root / JOURNAL_FILE, store.last * knows_commits
    start = journal.read_bytes()[:32]
    overwrite(journal, 0, bytes(32))
    with pytest.raises(apsw.CorruptError):
        open_drive(store.root, acknowledged=acknowledged)
    overwrite(journal, 0, start)
    with opened(store.root, acknowledged=acknowledged) as directory:
        assert (dump(directory), directory.rollback) == (store.states[-1], "")


def test_a_rewrite_is_given_up_before_few_large_commits_fill_the_memory(store, monkeypatch):
    monkeypatch.setattr(writer, "working_memory_bytes", lambda: 4 << 20)
    assert store.directory.rewrite_journal()
    for rowid in 100_001, 100_002:
        store.commit(Batch(bodies={rowid: bytes(600_000)}))
    with pytest.raises(RewriteInterruptedError):
        store.rewrite()
    store.rewrite()
    assert store.directory.journal.is_current


def test_a_cut_interrupts_the_first_journal(tmp_path):
    store = Store(tmp_path / "drive", has_journal=False)
    directory = store.directory
    directory.checkpoint(0, 0)
    assert directory.rewrite_journal()
    sql = "SELECT max(pgoffset) FROM dbstat WHERE name = 'head' AND pagetype = 'leaf'"
    overwrite(store.root / INDEX_FILE, directory.writer.connection.execute(sql).get, b"damage")
    with closing(directory.open_reader()) as reader:
        reader.run(lambda index: index.checked_heads(b"", None, 999))
    assert directory.repair.detachments
    with pytest.raises(RewriteInterruptedError):
        store.rewrite()
    assert not directory.journal.is_current
    close(directory)


def test_a_damaged_journal_replaces_no_index(store):
    close(store.directory, cleanly=False)
    journal, log = store.root / JOURNAL_FILE, store.root / f"{INDEX_FILE}-wal"
    overwrite(journal, store.files.durable_bytes + 99, b"damage")
    overwrite(log, log.stat().st_size // 2, b"damage")
    before = journal.read_bytes(), log.read_bytes()
    with pytest.raises(DamagedIndexError, match="cluster recover"):
        open_drive(store.root)
    assert (journal.read_bytes(), log.read_bytes()) == before
    (store.root / INDEX_FILE).unlink()
    with opened(store.root) as directory:
        assert directory.rollback
        assert dump(directory) == store.states[directory.durable]


@pytest.mark.parametrize(
    ("call", "code"), [("append", errno.ENOSPC), ("append", errno.EIO), ("sync", errno.EIO)]
)
def test_a_journal_that_cannot_be_written_fails_no_commit_and_is_not_left_behind(store, call, code):
    store.files.failing, store.files.code = call, code
    store.write(1)
    store.directory.journal.sync()
    assert (store.root / JOURNAL_FILE).read_bytes() == b""
    with pytest.raises(OSError, match=os.strerror(code)):
        store.rewrite()
    store.files.failing = ""
    store.rewrite()
    close(store.directory)
    (store.root / INDEX_FILE).unlink()
    with opened(store.root) as directory:
        assert dump(directory) == store.states[-1]


@pytest.mark.parametrize("kind", [DiskErrorKind.READ, DiskErrorKind.CHECKSUM])
def test_an_unreadable_journal_is_reported_with_the_kind_of_its_error(store, kind):
    close(store.directory)
    if kind is DiskErrorKind.READ:
        store.files.failing = "read"
    else:
        (store.root / JOURNAL_FILE).write_bytes(bytes(PAGE_BYTES))
    with opened(store.root, files=store.files) as directory:
        assert (directory.prepared.journal_error, dump(directory)) == (kind, store.states[-1])


def test_the_scrub_finds_damage_in_the_journal(store):
    scrub = JournalScrub(store.root, store.directory.journal, store.files)
    assert [scrub.step(), scrub.step()] == [(store.directory.journal.extent[1], None), (0, None)]
    overwrite(store.root / JOURNAL_FILE, 999, b"damage")
    assert scrub.step()[1]
    assert store.directory.journal.is_suspect
    close(store.directory)


@pytest.mark.parametrize(
    ("gibibytes", "is_short", "expected"),
    [(20, False, False), (21, False, True), (12, True, False), (13, True, True)],
)
def test_when_a_journal_is_too_long(gibibytes, is_short, expected):
    assert is_too_long(gibibytes << 30, 10 << 30, 99 << 30, is_short=is_short) == expected


def test_a_journal_that_has_given_way_replaces_no_index(store, tmp_path):
    """The backup keeps the former journal, as one does from which nothing is deleted."""
    with (store.root / JOURNAL_FILE).open("rb") as copied:
        size = store.directory.journal.stored_bytes
        store.directory.rewrite_journal()
        store.directory.journal.cancel_rewrite()
        store.directory.journal.empty()
        former = copied.read()
    assert len(former) == size
    assert [path.stat().st_size for path in store.root.glob("journal*")] == [0]
    store.write(5)
    backup = shutil.copytree(store.root, tmp_path / "backup")
    close(store.directory)
    (backup / JOURNAL_FILE).write_bytes(former)
    with opened(backup) as restored:
        assert (dump(restored), restored.rollback) == (store.states[-1], "")


OBJECT, ROTATION = object_row(b"b" * 16, b"key"), system_row(ROTATION_DOCUMENT)


@pytest.mark.parametrize(
    ("batch", "deadline"),
    [
        (Batch(heads={OBJECT: HeadRow(OBJECT, Ballot(1, 0, 0), LIVE, b"new", b"")}), None),
        (Batch(replaced={system_row(b"growth"): EMPTY}, drop_bodies={1}), None),
        (Batch(replaced={OBJECT: EMPTY}), 7 + RETENTION_MS),
        (Batch(heads={OBJECT: None}), 7 + RETENTION_MS),
        (Batch(drop_shards=[(bytes(16), 0)]), 7 + RETENTION_MS),
        (Batch(replaced={system_row(KEYS + b"id"): EMPTY}), 7 + RETENTION_MS),
        *(
            (Batch(replaced={system_row(name): EMPTY}), 0)
            for name in (KEY_ENCRYPTION_KEYS_DOCUMENT, ESCROW_DOCUMENT, ROOT, ROTATION_DOCUMENT)
        ),
    ],
)
def test_how_long_a_journal_may_keep_what_a_commit_removes(batch, deadline):
    assert find_deadline(batch, 7) == deadline


def test_a_rotation_during_a_rewrite_requires_another(store):
    journal = store.directory.journal
    store.directory.rewrite_journal()
    store.commit(Batch(replaced={ROTATION: EMPTY}))
    store.rewrite()
    assert journal.is_due
    store.rewrite()
    assert not journal.is_due
    close(store.directory)


@pytest.mark.parametrize(
    ("row", "cleanly", "is_due"),
    [(OBJECT, True, False), (ROTATION, True, True), (OBJECT, False, True)],
)
def test_restarts_do_not_postpone_a_rewrite(store, row, cleanly, is_due):
    store.commit(Batch(replaced={row: EMPTY}))
    latest_ms = wall_ms() + RETENTION_MS
    close(store.directory, cleanly=cleanly)
    for _ in range(2):
        with opened(store.root) as directory:
            assert directory.journal.is_due == is_due
            assert int(directory.writer.value(JOURNAL_DUE).split()[1]) <= latest_ms

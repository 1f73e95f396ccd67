"""The SQLite implementation of a drive's index, with one database per drive and a checksum on every page (ADR 2).

All calls block and must run in the drive's threads.
"""

import ctypes
import errno
import threading
from collections.abc import Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager
from functools import partial
from pathlib import Path
from typing import Any

import apsw
import apsw.sqlite_extra

from cluster.base.clock import BALLOT_ZERO
from cluster.base.ids import BucketId, RowKey
from cluster.engine.index.key_order import ROUND_TRIP, MisplacedPageError
from cluster.engine.index.reads.queries import ALL_HEADS, SqlIndex
from cluster.engine.index.reads.scans import CheckedRow, read_joined
from cluster.engine.index.rows import ROWS_PASSED, Batch, HeadRow
from cluster.engine.index.schema import INDEX_SCHEMA, SCHEMA_VERSION, IndexVersionError
from cluster.engine.index.totals import (
    QUEUED_MOVES,
    QUEUED_REPAIRS,
    create_total_triggers,
    read_totals,
)
from cluster.engine.index.wal_link import keep_log, restore_log
from cluster.engine.index.writes import (
    commit_changes,
    create_triggers,
    list_changes,
    transaction,
)
from cluster.register.counts import Counts
from cluster.register.messages import ScanRow, Skip

INDEX_FILE = "meta.db"
CHECKSUM_VFS = "cksmvfs"
PAGE_BYTES = 4096  # a page of 8,192 bytes would hold only one inline row, doubling the writes
# Enough for the upper levels of the B-trees. The OS caches the file too, and every commit clears a reader's cache.
_CACHE_KIB = 1024
_CHECKPOINT_PASSES = 8  # each pass copies fewer pages than the one before
_LAST_PAGES = 256  # pages that may be copied while the writer is blocked
_RESTART_MS = 200  # longest time that a checkpoint blocks the writer to wait for readers
_MAX_INT = 2**31 - 1  # largest value of a pragma
RESERVED_BYTES = 8  # at the end of every page, for its checksum
_LOCAL_KEY_BYTES = 460  # the rest of a key may be in an overflow page
_NO_BALLOT = BALLOT_ZERO.pack()
_ROUND_TRIPS = {
    "head": ROUND_TRIP.format(table="head", key="row", blob="state"),
    "body": ROUND_TRIP.format(table="body", key="id", blob="data"),
}
LAST_BODY = "last_body"  # control value: no lost body had a higher rowid
FIND_LAST_BODY = f"""
SELECT max(ifnull((SELECT max(id) FROM body), 0),
           ifnull((SELECT CAST(value AS INTEGER) FROM ctl WHERE name='{LAST_BODY}'), 0)) AS last"""


class Index(SqlIndex[apsw.Connection]):
    """A connection to a drive's index. Only one connection per index is writable.

    The methods that read rows are documented in IndexReads.
    """

    # Whether this drive alone is a read quorum. Only then is it worth a query to verify that no row is hidden.
    is_quorum = False

    def __init__(self, root: Path, *, vfs: str = CHECKSUM_VFS, writable: bool = False) -> None:
        load_checksums()
        self.path = root / INDEX_FILE
        if writable:
            restore_log(self.path)
        flags = apsw.SQLITE_OPEN_READWRITE | (apsw.SQLITE_OPEN_CREATE if writable else 0)
        super().__init__(apsw.Connection(str(self.path), flags=flags, vfs=vfs))
        try:
            self._configure(writable=writable)
        except BaseException:
            self.close(checkpoint=False)  # an open file would keep the disk from being unmounted
            raise

    def _configure(self, *, writable: bool) -> None:
        """Sets up a new connection. The writable one also creates the tables, and the triggers that commits need."""
        run = partial(self._db.execute, can_cache=False)  # no memory for statements that run once
        if writable:
            self._db.reserve_bytes("main", RESERVED_BYTES)
            run(f"PRAGMA page_size={PAGE_BYTES}")
            run("PRAGMA journal_mode=WAL")
            run("PRAGMA synchronous=FULL")
            self._keep_log_file()
        run("PRAGMA mmap_size=0")
        run("PRAGMA wal_autocheckpoint=0")
        run("PRAGMA cell_size_check=ON")
        run("PRAGMA trusted_schema=OFF")
        run(f"PRAGMA cache_size=-{_CACHE_KIB}")
        # Without this, SQLite recompiles a statement with a range or limit whenever its parameters change.
        self._db.config(apsw.SQLITE_DBCONFIG_ENABLE_QPSG, 1)
        self._db.set_busy_timeout(10_000)
        if writable:
            self._create()
            keep_log(self.path)
            Path(f"{self.path}-shm").unlink(missing_ok=True)  # left by another program
            create_triggers(self._db)
            create_total_triggers(self._db)
        else:
            run("PRAGMA query_only=ON")
        self.drop_cache()  # SQLite preallocates 20 pages, which some connections never use

    def _keep_log_file(self) -> None:
        """Keeps the log file on close, because overwriting it costs half as much as growing it (measured)."""
        keep = ctypes.c_int(1)
        self._db.file_control("main", apsw.SQLITE_FCNTL_PERSIST_WAL, ctypes.addressof(keep))

    def limit_log(self, size: int) -> None:
        """Makes each commit that leaves more than `size` bytes in the log run a checkpoint. 0 means no limit.

        This is a backstop for small file systems, which the log could fill between two calls of `checkpoint`. SQLite
        ignores errors from such a checkpoint. The pages then stay in the log, and the next checkpoint writes them
        again.
        """
        self._db.execute(
            f"PRAGMA wal_autocheckpoint={min(size // PAGE_BYTES, _MAX_INT)}", can_cache=False
        )

    @property
    def log_bytes(self) -> int:
        """The bytes in use in the write-ahead log. A WAL hook is not used because it would take the GIL mid-commit."""
        pages, _ = self._db.wal_checkpoint(mode=apsw.SQLITE_CHECKPOINT_NOOP)
        return pages * PAGE_BYTES

    @property
    def log_file_bytes(self) -> int:
        """The size of the write-ahead log file, which is its peak use since it was last truncated."""
        try:
            return Path(self._db.filename_wal).stat().st_size
        except FileNotFoundError:  # the directory is gone; the directory guard reports that
            return 0

    def list_frames(self) -> range:
        """Returns the indexes of the frames in the log that have not been checkpointed."""
        frames, copied = self._db.wal_checkpoint(mode=apsw.SQLITE_CHECKPOINT_NOOP)
        return range(copied, frames)

    def _create(self) -> None:
        """Creates the tables of an empty index. Raises IndexVersionError if they exist in another version."""
        version = self._one("PRAGMA user_version")[0]
        if version == 0:
            with transaction(self._db):
                self._db.execute(
                    f"{INDEX_SCHEMA} PRAGMA user_version={SCHEMA_VERSION}", can_cache=False
                )
        elif version != SCHEMA_VERSION:
            raise IndexVersionError(
                f"its index has version {version}, and this program knows version {SCHEMA_VERSION} only: "
                "start the storectl that wrote it"
            )

    @property
    def connection(self) -> apsw.Connection:
        """The connection itself, for the repair of the index."""
        return self._db

    def drop_cache(self, above_bytes: int = 0) -> None:
        """See SqlIndex."""
        if self._db.status(apsw.SQLITE_DBSTATUS_CACHE_USED)[0] > above_bytes:
            self._db.release_memory()

    def close(self, *, checkpoint: bool = True) -> None:
        """Closes the connection. Closing the last one checkpoints the log, unless `checkpoint` is false."""
        if not checkpoint:
            self._db.config(apsw.SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, 1)
        self._db.close()

    # -- writing

    def apply(self, batch: Batch) -> None:
        """Writes a batch durably. If this raises apsw.Error, the batch may or may not be durable."""
        self._check_long_keys(batch)
        with self._quota_as_full():
            commit_changes(self._db, batch.changes or list(list_changes(batch)))

    def checkpoint(self, *, truncate: bool = False) -> None:
        """Copies the write-ahead log into the database file, so that the next commit starts the log from the beginning.

        The writer keeps appending meanwhile and is blocked only for the last few pages. Without that pause, the log of
        a busy drive would grow without bound. With `truncate`, the log's disk space is released as well.

        Raises:
            apsw.BusyError: A reader did not finish in time.
        """
        with self._quota_as_full():
            self._copy_most_of_log()
            self._copy_rest_of_log(truncate=truncate)

    @contextmanager
    def frozen_file(self, without_commits: AbstractContextManager[object]) -> Iterator[int]:
        """Keeps the database file at one committed state for the block, and yields the bytes of its free list.

        No reader uses an older state. Commits wait only for the end of a checkpoint, for which `without_commits` is
        entered. They then go on in the log, and SQLite copies nothing into the file that is newer than the snapshot of
        this connection.

        Raises:
            apsw.BusyError: A reader did not finish in time.
        """
        try:
            with self._quota_as_full():
                self._copy_most_of_log()
                with without_commits:
                    self._copy_rest_of_log(truncate=False)
                    self._db.execute("BEGIN")
                    free_list_bytes = self.spare_bytes()  # the first read takes the snapshot
            yield free_list_bytes
        finally:
            if self._db.in_transaction:
                self._db.execute("ROLLBACK")

    def _copy_most_of_log(self) -> None:
        """Checkpoints without blocking the writer, repeatedly, until a pass has had little to copy."""
        moved = 0
        for _ in range(_CHECKPOINT_PASSES):
            before = moved
            _, moved = self._db.wal_checkpoint(mode=apsw.SQLITE_CHECKPOINT_PASSIVE)
            if moved - before <= _LAST_PAGES:
                break

    def _copy_rest_of_log(self, *, truncate: bool) -> None:
        """Finishes a checkpoint while the writer is blocked. Raises apsw.BusyError if a reader takes too long."""
        self._db.set_busy_timeout(_RESTART_MS)
        mode = apsw.SQLITE_CHECKPOINT_TRUNCATE if truncate else apsw.SQLITE_CHECKPOINT_RESTART
        self._db.wal_checkpoint(mode=mode)

    @contextmanager
    def _quota_as_full(self) -> Iterator[None]:
        """Raises apsw.FullError for an exceeded disk quota, which SQLite reports like a write to a broken disk."""
        try:
            yield
        except apsw.IOError as error:
            is_write = getattr(error, "extendedresult", 0) == apsw.SQLITE_IOERR_WRITE
            if is_write and self._db.system_errno == errno.EDQUOT:
                raise apsw.FullError("the disk quota is exceeded") from error
            raise

    # -- reading

    def _read_checked(self, source: str, arguments: Sequence[Any]) -> list[CheckedRow]:
        """Like that of SqlIndex, but in one step if possible. It also examines the key of each corrupt row."""
        try:
            joined = read_joined(self._db, source, arguments)
            rows = super()._read_checked(source, arguments) if joined is None else joined
        except TypeError as error:  # the columns of another table
            raise MisplacedPageError("head") from error
        for key, ballot, flags, _, _ in rows:
            if ballot is None:
                _check_key(key, flags)
        return rows

    def _rows(self, columns: str, start: RowKey, stop: RowKey | None, limit: int) -> list[Any]:
        """Like that of SqlIndex, but raises apsw.CorruptError if it meets a long key whose end is zeroed."""
        self._check_search(start)
        rows = super()._rows(columns, start, stop, limit)
        for row in rows:  # each begins with the key, the ballot and the flags
            if row[1] == _NO_BALLOT:
                _check_key(row[0], row[2])
        return rows

    def _scan(self, start: RowKey, stop: RowKey | None, limit: int, skip: Skip) -> list[ScanRow]:
        self._check_search(start)
        return super()._scan(start, stop, limit, skip)

    def heads(self, rows: Sequence[RowKey]) -> dict[RowKey, HeadRow | None]:
        """See IndexReads. If this drive alone is a quorum, it verifies that no misplaced page hides an absent row."""
        for row in rows:
            self._check_search(row)
        heads = super().heads(rows)
        if self.is_quorum:
            for row in rows:
                if row not in heads:
                    self._check_round_trip("head", row)
        return heads

    def body(self, rowid: int) -> bytes | None:
        """See IndexReads. Before it reports a body as missing, it verifies that no misplaced page hides it."""
        if (data := super().body(rowid)) is None:
            self._check_round_trip("body", rowid)
        return data

    def _check_scan(self, start: RowKey, keys: Sequence[RowKey]) -> None:
        super()._check_scan(start, keys)
        if self.is_quorum:
            self._check_round_trip("head", start, len(keys))

    def _skip_rows(
        self, source: str, start: RowKey, stop: RowKey | None, count: int
    ) -> RowKey | None:
        """Like that of SqlIndex. If this drive alone is a quorum, it verifies that no row was hidden on the way."""
        bound = super()._skip_rows(source, start, stop, count)
        if self.is_quorum and source == ALL_HEADS:
            if bound is None and stop is not None:  # a misplaced row may have ended the range early
                sql = "SELECT count(*) FROM head WHERE row >= ? AND row < ?"
                (count,) = self._one(sql, (start, stop))
            self._check_round_trip("head", start, count)
        return bound

    def _check_round_trip(self, table: str, start: RowKey | int, steps: int = 0) -> None:
        """Raises MisplacedPageError unless stepping over `steps` rows from `start` and back leads to `start`.

        A page that is old or in the wrong place breaks that, even if it only hides rows.
        """
        if self._one(_ROUND_TRIPS[table], (start, steps))[0]:
            raise MisplacedPageError(table)

    def neighbours(self, row: RowKey) -> tuple[RowKey | None, RowKey | None]:
        """See IndexReads. A key that has lost its end sorts earlier, so the gap after it would include the real one."""
        before, behind = super().neighbours(row)
        if before is not None and len(before) > _LOCAL_KEY_BYTES:
            self._check_previous(row)
        return before, behind

    def _check_search(self, key: RowKey) -> None:
        """Raises apsw.CorruptError if a search for a long key may be misled by a stored key whose end is zeroed.

        The end of a long key is in an overflow page, and a page of zeros passes its checksum. The damaged key sorts
        earlier than the real one, so a search for the real one ends just after it.
        """
        if len(key) > _LOCAL_KEY_BYTES:
            self._check_previous(key)

    def _check_long_keys(self, batch: Batch) -> None:
        """Checks the searches of a commit, which could otherwise store a row twice. Cached rows are not read first."""
        keys = *batch.heads, *batch.states
        if keys and max(map(len, keys)) > _LOCAL_KEY_BYTES:
            for key in keys:
                self._check_search(key)

    def _check_previous(self, key: RowKey) -> None:
        """Raises apsw.CorruptError if the row before `key` has a long key whose end is zeroed."""
        sql = "SELECT row, flags, ballot FROM head WHERE row < ? ORDER BY row DESC LIMIT 1"
        previous = self._one(sql, (key,))
        if previous is None:
            return
        row, flags, ballot = previous
        if ballot == _NO_BALLOT:
            _check_key(row, flags)

    def list_trees(self) -> dict[str, int]:
        """Returns the root page of each table and SQL index. See PageAccess for the one that is left out."""
        return dict(
            self._db.execute("SELECT name, rootpage FROM sqlite_schema WHERE name <> 'carrier'")
        )

    def last_body(self) -> int:
        """Returns the highest rowid that a body has, or that a lost body may have had."""
        return int(self._one(FIND_LAST_BODY)[0])

    def totals(self, buckets: Sequence[BucketId], tags: Sequence[int] = (0,)) -> list[Counts]:
        """See IndexReads."""
        return read_totals(self._db, buckets, tags)

    def _count_queued_repairs(self) -> int:
        """Counts a short queue, so that an empty one is never reported on the strength of a total alone."""
        sql = f"SELECT count(*) FROM (SELECT 1 FROM heal LIMIT {ROWS_PASSED})"
        counted = int(self._one(sql)[0])
        if counted < ROWS_PASSED:
            return counted
        return max(counted, int(self.value(QUEUED_REPAIRS) or 0))

    def _count_queued_moves(self) -> int:
        return int(self.value(QUEUED_MOVES) or 0)

    def used_bytes(self) -> int:
        """Returns the size of the pages that are not on the free list."""
        return int(self._one("PRAGMA page_count")[0]) * PAGE_BYTES - self.spare_bytes()

    def spare_bytes(self) -> int:
        """See IndexReads."""
        return int(self._one("PRAGMA freelist_count")[0]) * PAGE_BYTES


def _check_key(row: RowKey, flags: int) -> None:
    """Raises apsw.CorruptError if a corrupt row has zeros from within its key on, which pass the page's checksum."""
    # Flags of 1 prove nothing, because SQLite stores that number in the header of the row, which precedes the key.
    if len(row) > _LOCAL_KEY_BYTES and row.endswith(b"\0") and flags <= 1:
        raise apsw.exception_for(apsw.SQLITE_CORRUPT)


_loading = threading.Lock()  # drives are opened in several threads
_loaded = False


def load_checksums() -> None:
    """Registers SQLite's checksum VFS once per process, on top of "unix-excl" (ADR 87).

    That VFS locks other processes out of a database, and keeps the index of the log on the heap. The usual one maps it
    from a file of the drive, where a disk error or a lack of space ends the process with SIGBUS. The lock is a POSIX
    lock, which is lost if this process closes any other descriptor of the database file.
    """
    global _loaded  # noqa: PLW0603 - SQLite's VFS list is a global of the process, too
    with _loading:
        if not _loaded:
            if apsw.vfs_names()[0] == "unix":  # the checksum VFS wraps the default one
                apsw.set_default_vfs("unix-excl")
            connection = apsw.Connection(":memory:")
            apsw.sqlite_extra.load(connection, "cksumvfs")
            connection.close()
            _loaded = True

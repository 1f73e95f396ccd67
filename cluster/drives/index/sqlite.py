"""The SQLite implementation of a drive's index, with one database per drive and a checksum on every page (ADR 2).

Head rows are small and hold the state of a register. Bodies (inline objects, long part lists, and shards of up to 16
KiB) are appended to a separate rowid table, so that updating a head row never rewrites them. The tables are described
in docs/formats/drive-index.md. All calls block and must run in the drive's threads.
"""

import ctypes
import threading
from collections.abc import Collection, Iterator, Sequence
from functools import partial
from pathlib import Path
from typing import Any

import apsw
import apsw.sqlite_extra

from cluster.base.clock import Ballot
from cluster.base.ids import BucketId, DataId, RowKey
from cluster.drives.drive import Backlog
from cluster.drives.index.backlog import read_backlog
from cluster.drives.index.rows import (
    ROWS_PASSED,
    Batch,
    CheckKind,
    HeadRow,
    ShardRow,
    body_crc,
    unpack_control,
)
from cluster.drives.index.scans import read_heads, read_page
from cluster.drives.index.totals import create_total_triggers, read_totals
from cluster.drives.index.wal_link import keep_log, restore_log
from cluster.drives.index.writes import create_triggers, transaction, write_batch
from cluster.register.acceptor import Control
from cluster.register.anti_entropy import RowAt
from cluster.register.counts import Counts
from cluster.register.messages import ScanRow, Skip
from cluster.register.records import INLINE_LIMIT

INDEX_FILE = "meta.db"
CHECKSUM_VFS = "cksmvfs"
SCHEMA_VERSION = 3
PAGE_BYTES = 4096  # a page of 8,192 bytes would hold only one inline row, doubling the writes
# Enough for the upper levels of the B-trees. The OS caches the file too, and every commit clears a reader's cache.
_CACHE_KIB = 1024
_MAX_KEYS = 64  # in one statement
_CHECKPOINT_PASSES = 8  # each pass copies fewer pages than the one before
_LAST_PAGES = 256  # pages that may be copied while the writer is blocked
_RESTART_MS = 200  # longest time that a checkpoint blocks the writer to wait for readers
_MAX_INT = 2**31 - 1  # largest value of a pragma
_RESERVED_BYTES = 8  # at the end of every page, for its checksum
_SCHEMA = """
CREATE TABLE head(row BLOB PRIMARY KEY, ballot BLOB NOT NULL, flags INTEGER NOT NULL, state BLOB NOT NULL,
                  bodies BLOB NOT NULL, crc INTEGER NOT NULL,
                  numbers INTEGER NOT NULL, bytes INTEGER NOT NULL, surplus INTEGER NOT NULL,
                  tiered INTEGER NOT NULL) WITHOUT ROWID;
CREATE TABLE usage(bucket BLOB PRIMARY KEY, objects INTEGER, versions INTEGER, delete_markers INTEGER,
                   uploads INTEGER, bytes INTEGER, quota_bytes INTEGER, tiered_bytes INTEGER) WITHOUT ROWID;
CREATE TABLE body(id INTEGER PRIMARY KEY, data BLOB NOT NULL, crc INTEGER NOT NULL);
CREATE TABLE upload(row BLOB PRIMARY KEY) WITHOUT ROWID;
CREATE TABLE shard(data_id BLOB, position INTEGER, owner BLOB NOT NULL, bytes INTEGER NOT NULL, digests BLOB,
                   body INTEGER, PRIMARY KEY(data_id, position)) WITHOUT ROWID;
CREATE TABLE heal(data_id BLOB, position INTEGER, owner BLOB NOT NULL, reason TEXT NOT NULL,
                  PRIMARY KEY(data_id, position)) WITHOUT ROWID;
CREATE TABLE hint(row BLOB PRIMARY KEY, missed INTEGER NOT NULL) WITHOUT ROWID;
CREATE TABLE garbage(data_id BLOB PRIMARY KEY, due_ms INTEGER NOT NULL) WITHOUT ROWID;
CREATE INDEX garbage_due ON garbage(due_ms);
CREATE TABLE fence(bucket BLOB PRIMARY KEY, epoch INTEGER NOT NULL, dead INTEGER NOT NULL) WITHOUT ROWID;
CREATE TABLE ctl(name TEXT PRIMARY KEY, value BLOB NOT NULL) WITHOUT ROWID;
CREATE TABLE note(kind INTEGER, data_id BLOB, due_ms INTEGER NOT NULL, rank BLOB NOT NULL,
                  packed BLOB NOT NULL, PRIMARY KEY(kind, data_id)) WITHOUT ROWID;
CREATE INDEX note_due ON note(kind, due_ms);
CREATE INDEX gone ON head(row, ballot) WHERE flags & 5 = 5;
CREATE INDEX outbox ON head(row) WHERE flags & 8 = 8;
"""
# The condition must match that of the partial index `gone` literally, or SQLite cannot use the index.
_GONE = "head INDEXED BY gone WHERE flags & 5 = 5 AND"
_OUTBOX = "head INDEXED BY outbox WHERE flags & 8 = 8"


class IndexVersionError(Exception):
    """The index was written by another version of storectl."""


class Index:
    """A connection to a drive's index. Only one connection per index is writable.

    The methods that read rows are documented in IndexReads.
    """

    def __init__(self, root: Path, *, vfs: str = CHECKSUM_VFS, writable: bool = False) -> None:
        load_checksums()
        self.path = root / INDEX_FILE
        if writable:
            restore_log(self.path)
        flags = apsw.SQLITE_OPEN_READWRITE | (apsw.SQLITE_OPEN_CREATE if writable else 0)
        self._db = apsw.Connection(str(self.path), flags=flags, vfs=vfs)
        try:
            self._configure(writable=writable)
        except BaseException:
            self.close(checkpoint=False)  # an open file would keep the disk from being unmounted
            raise

    def _configure(self, *, writable: bool) -> None:
        run = partial(self._db.execute, can_cache=False)  # no memory for statements that run once
        if writable:
            self._db.reserve_bytes("main", _RESERVED_BYTES)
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

    def _create(self) -> None:
        version = self._one("PRAGMA user_version")[0]
        if version == 0:
            with transaction(self._db):
                self._db.execute(f"{_SCHEMA} PRAGMA user_version={SCHEMA_VERSION}", can_cache=False)
        elif version != SCHEMA_VERSION:
            raise IndexVersionError(
                f"its index has version {version}, and this program knows version {SCHEMA_VERSION} only: "
                "start the storectl that wrote it"
            )

    def drop_cache(self) -> None:
        """Frees this connection's page cache."""
        self._db.release_memory()

    def close(self, *, checkpoint: bool = True) -> None:
        """Closes the connection. Closing the last one checkpoints the log, unless `checkpoint` is false."""
        if not checkpoint:
            self._db.config(apsw.SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, 1)
        self._db.close()

    def _one(self, sql: str, arguments: Sequence[Any] = ()) -> Any:
        return next(iter(self._db.execute(sql, arguments)), None)

    # -- writing

    def apply(self, batch: Batch) -> None:
        """Writes a batch durably. If this raises apsw.Error, the batch may or may not be durable."""
        write_batch(self._db, batch)

    def checkpoint(self, *, truncate: bool = False) -> None:
        """Copies the write-ahead log into the database file, so that the next commit starts the log from the beginning.

        The writer keeps appending meanwhile and is blocked only for the last few pages. Without that pause, the log of
        a busy drive would grow without bound. With `truncate`, the log's disk space is released as well.

        Raises:
            apsw.BusyError: A reader did not finish in time.
        """
        moved = 0
        for _ in range(_CHECKPOINT_PASSES):
            before, (_, moved) = moved, self._db.wal_checkpoint(mode=apsw.SQLITE_CHECKPOINT_PASSIVE)
            if moved - before <= _LAST_PAGES:
                break
        self._db.set_busy_timeout(_RESTART_MS)
        mode = apsw.SQLITE_CHECKPOINT_TRUNCATE if truncate else apsw.SQLITE_CHECKPOINT_RESTART
        self._db.wal_checkpoint(mode=mode)

    # -- reading

    def heads(self, rows: Sequence[RowKey]) -> dict[RowKey, HeadRow | None]:
        """See IndexReads."""
        found: dict[RowKey, HeadRow | None] = {}
        for placeholders, some in _in_lists(rows):
            found |= read_heads(self._db, f"row IN {placeholders}", some)
        return found

    def _among(self, sql: str, keys: Sequence[Any]) -> list[Any]:
        """Runs a query that ends with IN for the given keys, and returns all rows."""
        return [
            row
            for placeholders, some in _in_lists(keys)
            for row in self._db.execute(f"{sql} {placeholders}", some)
        ]

    def neighbours(self, row: RowKey) -> tuple[RowKey | None, RowKey | None]:
        """See IndexReads."""
        before = self._one("SELECT row FROM head WHERE row < ? ORDER BY row DESC LIMIT 1", (row,))
        behind = self._one("SELECT row FROM head WHERE row > ? ORDER BY row LIMIT 1", (row,))
        return before and RowKey(before[0]), behind and RowKey(behind[0])

    def body(self, rowid: int) -> bytes | None:
        """See IndexReads."""
        row = self._one("SELECT data, crc FROM body WHERE id=?", (rowid,))
        return row[0] if row is not None and body_crc(rowid, row[0]) == row[1] else None

    def small_bodies(self, rowids: Sequence[int]) -> dict[int, bytes]:
        """See IndexReads."""
        sql = f"SELECT id, data, crc FROM body WHERE length(data) <= {INLINE_LIMIT} AND id IN"
        rows = self._among(sql, rowids)
        return {rowid: data for rowid, data, crc in rows if body_crc(rowid, data) == crc}

    def last_body(self) -> int:
        """Returns the highest rowid in the body table, or 0 if it is empty."""
        return self._one("SELECT max(id) FROM body")[0] or 0

    def has_changes(self) -> bool:
        """Returns whether any row holds changes for subscribers."""
        return self._one(f"SELECT 1 FROM {_OUTBOX} LIMIT 1") is not None

    def scan(self, start: RowKey, stop: RowKey | None, limit: int) -> list[ScanRow]:
        """See IndexReads."""
        return self._scan(start, stop, limit, Skip.NOTHING)

    def _scan(self, start: RowKey, stop: RowKey | None, limit: int, skip: Skip) -> list[ScanRow]:
        span, arguments = _span(start, stop)
        if skip is not Skip.NOTHING:
            mask, hidden = skip.pattern
            span += f" AND flags & {mask} <> {hidden}"
        return read_page(self._db, span, arguments, limit)

    def scan_past(
        self, start: RowKey, stop: RowKey | None, limit: int, skip: Skip
    ) -> tuple[list[ScanRow], RowKey | None]:
        """See IndexReads."""
        if skip is Skip.NO_CHANGES:
            span, arguments = _span(start, stop)
            rows = read_page(self._db, span, arguments, limit, source=f"{_OUTBOX} AND")
            return rows, _next_key(rows[-1].row) if len(rows) == limit else None
        rows = self.scan(start, stop, limit)
        cursor = _next_key(rows[-1].row) if len(rows) == limit else None
        mask, hidden = skip.pattern
        shown = [row for row in rows if row.flags & mask != hidden]
        if cursor is None or 2 * len(shown) > limit:
            return shown, cursor
        bound = self._skip_rows("head WHERE", cursor, stop)
        left = limit - len(shown)
        rows = self._scan(cursor, stop if bound is None else bound, left, skip)
        return shown + rows, _next_key(rows[-1].row) if len(rows) == left else bound

    def tombstones(
        self, start: RowKey, stop: RowKey | None, before_ms: int, limit: int
    ) -> tuple[list[RowAt], RowKey | None]:
        """See IndexReads."""
        bound = self._skip_rows(_GONE, start, stop)
        span, arguments = _span(start, stop if bound is None else bound)
        rows: list[Any] = self._db.execute(
            f"SELECT row, ballot FROM {_GONE} {span} AND ballot < ? ORDER BY row LIMIT ?",
            (*arguments, Ballot(before_ms, 0, 0).pack(), limit),
        ).fetchall()
        found = [RowAt(RowKey(row), Ballot.unpack(ballot)) for row, ballot in rows]
        return found, _next_key(found[-1].row) if len(found) == limit else bound

    def _skip_rows(self, source: str, start: RowKey, stop: RowKey | None) -> RowKey | None:
        """Returns the key ROWS_PASSED rows after `start`, which bounds one read, or None if the range is shorter."""
        span, arguments = _span(start, stop)
        sql = f"SELECT row FROM {source} {span} ORDER BY row LIMIT 1 OFFSET {ROWS_PASSED}"
        found = self._one(sql, arguments)
        return RowKey(found[0]) if found is not None else None

    def scan_heads(self, start: RowKey, stop: RowKey | None, limit: int) -> list[HeadRow]:
        """See IndexReads."""
        rows = self._rows("row, ballot, flags, state, bodies", start, stop, limit)
        return [
            HeadRow(RowKey(row), Ballot.unpack(ballot), flags, state, bodies)
            for row, ballot, flags, state, bodies in rows
        ]

    def scan_flags(
        self, start: RowKey, stop: RowKey | None, limit: int
    ) -> list[tuple[RowKey, Ballot, int]]:
        """See IndexReads."""
        rows = self._rows("row, ballot, flags", start, stop, limit)
        return [(RowKey(row), Ballot.unpack(ballot), flags) for row, ballot, flags in rows]

    def checked_heads(
        self, start: RowKey, stop: RowKey | None, limit: int
    ) -> list[tuple[RowKey, HeadRow | None]]:
        """See IndexReads."""
        span, arguments = _span(start, stop)
        found = read_heads(self._db, f"{span} ORDER BY row LIMIT ?", (*arguments, limit))
        return list(found.items())

    def _rows(self, columns: str, start: RowKey, stop: RowKey | None, limit: int) -> list[Any]:
        span, arguments = _span(start, stop)
        sql = f"SELECT {columns} FROM head WHERE {span} ORDER BY row LIMIT ?"
        return self._db.execute(sql, (*arguments, limit)).fetchall()

    def uploads(self, start: RowKey, stop: RowKey, limit: int) -> list[RowKey]:
        """See IndexReads."""
        sql = "SELECT row FROM upload WHERE row >= ? AND row < ? ORDER BY row LIMIT ?"
        return [RowKey(row) for (row,) in self._db.execute(sql, (start, stop, limit))]

    def totals(self, buckets: Sequence[BucketId]) -> list[Counts]:
        """See IndexReads."""
        return read_totals(self._db, buckets)

    def shard(self, data_id: DataId, position: int) -> ShardRow | None:
        """See IndexReads."""
        return next((row for row in self.shards_of(data_id) if row.position == position), None)

    def shards_of(self, data_id: DataId) -> list[ShardRow]:
        """See IndexReads."""
        sql = "SELECT position, owner, bytes, digests, body FROM shard WHERE data_id=?"
        return [
            ShardRow(
                data_id=data_id,
                position=p,
                owner=owner,
                payload_bytes=size,
                digests=digests,
                body=body,
            )
            for p, owner, size, digests, body in self._db.execute(sql, (data_id,))
        ]

    def unchecked_bodies(self, after: DataId, last: DataId) -> dict[DataId, RowKey]:
        """See IndexReads."""
        sql = (
            "SELECT data_id, owner FROM shard WHERE data_id > ? AND data_id <= ? AND NOT EXISTS "
            f"(SELECT 1 FROM note WHERE kind={CheckKind.OWN:d} AND data_id = shard.data_id)"
        )
        found: list[Any] = self._db.execute(sql, (after, last)).fetchall()
        return dict(found)

    def hints_after(
        self, after: RowKey, stop: RowKey | None, limit: int
    ) -> list[tuple[RowKey, int]]:
        """See IndexReads."""
        bound, values = (
            ("", (after, limit)) if stop is None else ("AND row < ? ", (after, stop, limit))
        )
        sql = f"SELECT row, missed FROM hint WHERE row > ? {bound}ORDER BY row LIMIT ?"
        return [(RowKey(row), missed) for row, missed in self._db.execute(sql, values)]

    def hints_of(self, rows: Sequence[RowKey]) -> dict[RowKey, int]:
        """See IndexReads."""
        found = {}
        for row in rows:
            hint = self._one("SELECT missed FROM hint WHERE row=?", (row,))
            if hint is not None:
                found[row] = int(hint[0])
        return found

    def due_garbage(self, now_ms: int, limit: int) -> list[tuple[DataId, int]]:
        """See IndexReads."""
        sql = "SELECT data_id, due_ms FROM garbage WHERE due_ms <= ? ORDER BY due_ms LIMIT ?"
        return [(DataId(data_id), due) for data_id, due in self._db.execute(sql, (now_ms, limit))]

    def due_checks(self, kind: int, now_ms: int, limit: int) -> list[bytes]:
        """See IndexReads."""
        sql = "SELECT packed FROM note WHERE kind=? AND due_ms <= ? ORDER BY due_ms LIMIT ?"
        return [packed for (packed,) in self._db.execute(sql, (kind, now_ms, limit))]

    def due_without_shard(self, until_ms: int, limit: int) -> list[DataId]:
        """See IndexReads."""
        sql = (
            f"SELECT data_id FROM note WHERE kind={CheckKind.OWN:d} AND due_ms <= ? AND NOT EXISTS "
            "(SELECT 1 FROM shard WHERE data_id = note.data_id) ORDER BY due_ms LIMIT ?"
        )
        return [data_id for (data_id,) in self._db.execute(sql, (until_ms, limit))]

    def checks_after(self, kind: int, after: DataId, limit: int) -> list[bytes]:
        """See IndexReads."""
        sql = "SELECT packed FROM note WHERE kind=? AND data_id > ? ORDER BY data_id LIMIT ?"
        return [packed for (packed,) in self._db.execute(sql, (kind, after, limit))]

    def missing_shards_after(
        self, after: DataId, limit: int
    ) -> list[tuple[DataId, RowKey, bytes | None]]:
        """See IndexReads."""
        sql = (
            "SELECT heal.data_id, heal.owner, note.packed FROM heal LEFT JOIN note "
            f"ON kind={CheckKind.OWN:d} AND note.data_id = heal.data_id "
            "WHERE heal.data_id > ? ORDER BY heal.data_id LIMIT ?"
        )
        found: list[Any] = self._db.execute(sql, (after, limit)).fetchall()
        return found

    def lacking(self, data: Sequence[DataId]) -> list[DataId]:
        """See IndexReads."""
        sql = (
            "SELECT data_id FROM shard WHERE NOT EXISTS "
            "(SELECT 1 FROM heal WHERE data_id = shard.data_id) AND data_id IN"
        )
        intact = {data_id for (data_id,) in self._among(sql, data)}
        return [data_id for data_id in data if data_id not in intact]

    def count_missing_shards(self, without: Collection[DataId]) -> int:
        """See IndexReads."""
        sql = "SELECT count(*) FROM heal WHERE data_id=?"
        return self.count("heal") - sum(int(self._one(sql, (one,))[0]) for one in without)

    def backlog(self, without: Collection[DataId]) -> Backlog:
        """See IndexReads."""
        return read_backlog(self._db, without)

    def spare_bytes(self) -> int:
        """See IndexReads."""
        return int(self._one("PRAGMA freelist_count")[0]) * PAGE_BYTES

    def count(self, table: str) -> int:
        """See IndexReads."""
        assert table in {"heal", "hint", "garbage", "shard", "head", "note"}
        return int(self._one(f"SELECT count(*) FROM {table}")[0])

    def control(self) -> Control:
        """Returns the acceptor's durable state."""
        values = dict(self._db.execute("SELECT name, value FROM ctl"))
        return unpack_control(values, self._db.execute("SELECT bucket, epoch, dead FROM fence"))

    def value(self, name: str) -> bytes | None:
        """Returns one control value, or None if it is not set."""
        row = self._one("SELECT value FROM ctl WHERE name=?", (name,))
        return row[0] if row is not None else None


def _in_lists(keys: Sequence[Any]) -> Iterator[tuple[str, tuple[Any, ...]]]:
    """Splits keys into lists for IN, and yields the placeholders and values of each.

    Lists are padded to a power of two, because each distinct length is compiled and cached as its own statement.
    """
    for at in range(0, len(keys), _MAX_KEYS):
        some = keys[at : at + _MAX_KEYS]
        size = 1 << (len(some) - 1).bit_length()
        yield f"({','.join('?' * size)})", (*some, *(None,) * (size - len(some)))


def _span(start: RowKey, stop: RowKey | None) -> tuple[str, tuple[RowKey, ...]]:
    """Returns the SQL condition start <= row < stop and its parameters.

    A missing `stop` is not expressed with OR, because SQLite would then always scan to the end of the table.
    """
    return ("row >= ?", (start,)) if stop is None else ("row >= ? AND row < ?", (start, stop))


def _next_key(row: RowKey) -> RowKey:
    """Returns the smallest key that sorts after `row`."""
    return RowKey(row + b"\0")


_loading = threading.Lock()  # drives are opened in several threads
_loaded = False


def load_checksums() -> None:
    """Registers SQLite's checksum VFS once per process, without making it the default."""
    global _loaded  # noqa: PLW0603 - SQLite's VFS list is a global of the process, too
    with _loading:
        if not _loaded:
            connection = apsw.Connection(":memory:")
            apsw.sqlite_extra.load(connection, "cksumvfs")
            connection.close()
            _loaded = True

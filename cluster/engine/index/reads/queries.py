"""The reads of a drive's index, in SQL that both SQLite and PostgreSQL accept. All calls block."""

import math
import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Collection, Iterator, Sequence
from typing import Any, Self

from cluster.base.clock import Ballot
from cluster.base.ids import BucketId, DataId, RowKey
from cluster.base.path_sizes import INLINE_LIMIT
from cluster.drives.drive import Backlog
from cluster.engine.index.key_order import check_matches, check_order
from cluster.engine.index.losses import NO_LOSSES
from cluster.engine.index.reads.backlog import read_backlog
from cluster.engine.index.reads.scans import CheckedRow, read_each
from cluster.engine.index.rows import (
    MOVING,
    ROWS_PASSED,
    CheckKind,
    HeadRow,
    ShardRow,
    body_crc,
    unpack_control,
)
from cluster.engine.index.schema import SqlConnection
from cluster.register.acceptor import Control
from cluster.register.anti_entropy import RowAt
from cluster.register.counts import Counts
from cluster.register.holdings import TAG_SHIFT
from cluster.register.messages import CHOSEN, ScanRow, Skip

SLICE_SECONDS = 0.1
# A scan looks at the time between its statements. Unless they are cached, eight rows cost about one seek.
_FIRST_STEP_ROWS = 32
_MAX_STEP_ROWS = 256
_MAX_KEYS = 64  # in one statement
ALL_HEADS = "head WHERE"
# The first condition must match that of the partial index literally, or SQLite cannot use the index. The second one
# skips the entries of rows that were lost with a page. SQL cannot delete those, and finds them when the rows return.
GONE_HEADS = (
    "head INDEXED BY gone WHERE flags & 5 = 5 AND (ballot, 5) = "
    "(SELECT ballot, flags & 5 FROM head AS present WHERE present.row = head.row)"
)
OUTBOX_HEADS = "head INDEXED BY outbox WHERE flags & 8 = 8 AND flags & 8 <> 0"


class SqlIndex[Db: SqlConnection](ABC):
    """The implementation of IndexReads on a connection to any database that has the tables of the index."""

    _slices = 1  # that one scan gets

    def __init__(self, db: Db) -> None:
        self._db = db
        self._slice_ends = math.inf
        self.losses = NO_LOSSES

    def run[T](self, work: Callable[[Self], T]) -> T:
        """Returns the result of `work`, which may be called more than once, and so must only read."""
        return work(self)

    @abstractmethod
    def close(self) -> None:
        """Closes the connection."""

    @abstractmethod
    def drop_cache(self, above_bytes: int = 0) -> None:
        """Frees the memory that the connection keeps, if that is more than `above_bytes`."""

    @abstractmethod
    def totals(self, buckets: Sequence[BucketId], tags: Sequence[int] = (0,)) -> list[Counts]:
        """See IndexReads."""

    @abstractmethod
    def spare_bytes(self) -> int:
        """See IndexReads."""

    def begin_slice(self) -> None:
        """See IndexReads."""
        self._slice_ends = time.monotonic() + SLICE_SECONDS * self._slices  # noqa: TID251 - threads have no Trio clock

    def has_time(self) -> bool:
        """See IndexReads."""
        return time.monotonic() < self._slice_ends  # noqa: TID251 - as above

    def _steps(self) -> Iterator[int]:
        """Yields how many rows each statement of a scan may visit, at least once and until the slice ends."""
        step = _FIRST_STEP_ROWS
        yield step
        while self.has_time():
            step = min(4 * step, _MAX_STEP_ROWS)
            yield step

    def _one(self, sql: str, arguments: Sequence[Any] = ()) -> Any:
        """Returns the first row of a query, or None if it has no rows."""
        return next(iter(self._db.execute(sql, arguments)), None)

    def _read_checked(self, source: str, arguments: Sequence[Any]) -> list[CheckedRow]:
        """Returns the head rows of `source`, which is the SQL after FROM. A corrupt row has no ballot."""
        return read_each(self._db, source, arguments)

    def _check_scan(self, start: RowKey, keys: Sequence[RowKey]) -> None:
        """Raises MisplacedPageError unless these can be the keys of `head` from `start` on."""
        check_order("head", keys, start)

    def _read_page(
        self, condition: str, arguments: Sequence[Any], limit: int, source: str = ALL_HEADS
    ) -> list[ScanRow]:
        """Returns the first `limit` rows that match a condition from `_span`. A corrupt row has no ballot."""
        rows = self._read_checked(f"{source} {condition} ORDER BY row LIMIT ?", (*arguments, limit))
        self._check_scan(arguments[0], [row[0] for row in rows])
        return [ScanRow(row, ballot, flags, state) for row, ballot, flags, state, _ in rows]

    def heads(self, rows: Sequence[RowKey]) -> dict[RowKey, HeadRow | None]:
        """See IndexReads."""
        heads: dict[RowKey, HeadRow | None] = {}
        for placeholders, values in _in_lists(rows):
            heads |= _to_heads(self._read_checked(f"head WHERE row IN {placeholders}", values))
        check_matches("head", heads, rows)
        return heads

    def flags_of(self, rows: Sequence[RowKey]) -> dict[RowKey, int]:
        """See IndexReads."""
        return dict(self._among("SELECT row, flags FROM head WHERE row IN", rows))

    def _among(self, sql: str, keys: Sequence[Any]) -> list[Any]:
        """Runs a query that ends with IN for the given keys, and returns all rows.

        If the key is not unique, a misplaced page can add the rows of other keys, which the caller must ignore.
        """
        return [
            row
            for placeholders, values in _in_lists(keys)
            for row in self._db.execute(f"{sql} {placeholders}", values)
        ]

    def neighbours(self, row: RowKey) -> tuple[RowKey | None, RowKey | None]:
        """See IndexReads."""
        before = self._one("SELECT row FROM head WHERE row < ? ORDER BY row DESC LIMIT 1", (row,))
        behind = self._one("SELECT row FROM head WHERE row > ? ORDER BY row LIMIT 1", (row,))
        check_order("head", [*(before or ()), row, *(behind or ())])
        key_before = RowKey(before[0]) if before else None
        key_behind = RowKey(behind[0]) if behind else None
        return key_before, key_behind

    def body(self, rowid: int) -> bytes | None:
        """See IndexReads."""
        row = self._one("SELECT data, crc FROM body WHERE id=?", (rowid,))
        return row[0] if row is not None and body_crc(rowid, row[0]) == row[1] else None

    def small_bodies(self, rowids: Sequence[int]) -> dict[int, bytes]:
        """See IndexReads."""
        sql = f"SELECT id, data, crc FROM body WHERE length(data) <= {INLINE_LIMIT} AND id IN"
        rows = self._among(sql, rowids)
        return {rowid: data for rowid, data, crc in rows if body_crc(rowid, data) == crc}

    def small_shards(self, data: Sequence[DataId]) -> dict[DataId, dict[int, bytes]]:
        """See IndexReads."""
        sql = "SELECT data_id, position, id, data, crc FROM shard JOIN body ON id = body WHERE data_id IN"
        shards: dict[DataId, dict[int, bytes]] = {}
        for data_id, position, rowid, shard, crc in self._among(sql, data):
            if body_crc(rowid, shard) == crc:
                shards.setdefault(data_id, {})[position] = shard
        return shards

    def last_body(self) -> int:
        """Returns the highest rowid in the body table, or 0 if it is empty."""
        return self._one("SELECT max(id) FROM body")[0] or 0

    def has_changes(self) -> bool:
        """Returns whether any row holds changes for subscribers."""
        return self._one(f"SELECT 1 FROM {OUTBOX_HEADS} LIMIT 1") is not None

    def scan(self, start: RowKey, stop: RowKey | None, limit: int) -> list[ScanRow]:
        """See IndexReads."""
        return self._scan(start, stop, limit, Skip.NOTHING)

    def _scan(self, start: RowKey, stop: RowKey | None, limit: int, skip: Skip) -> list[ScanRow]:
        """Returns up to `limit` rows of a range, from which the database omits those that match `skip`."""
        span, arguments = _span(start, stop)
        if skip is not Skip.NOTHING:
            mask, hidden = skip.pattern
            span += f" AND flags & {mask} <> {hidden}"
        return self._read_page(span, arguments, limit)

    def scan_past(
        self, start: RowKey, stop: RowKey | None, limit: int, skip: Skip
    ) -> tuple[list[ScanRow], RowKey | None]:
        """Returns up to `limit` rows of a range that do not match `skip`, and the next cursor, or None at the end.

        It reads in steps until the slice of time ends, so a page may be short. At first it reads all rows and filters
        them here. Once half of a step is skipped, it lets the database filter, within a bounded number of rows per
        step.
        """
        if skip is Skip.NO_CHANGES:  # an SQL index has just the wanted rows
            span, arguments = _span(start, stop)
            rows = self._read_page(span, arguments, limit, f"{OUTBOX_HEADS} AND")
            return rows, _next_key(rows[-1].row) if len(rows) == limit else None
        mask, hidden = skip.pattern
        page: list[ScanRow] = []
        is_sparse = False  # most rows are skipped, which the database then does faster
        passed = 0
        for step in self._steps():
            wanted = min(step, limit - len(page))
            if is_sparse:
                bound = self._skip_rows(ALL_HEADS, start, stop, step)
                rows = self._scan(start, stop if bound is None else bound, wanted, skip)
                shown = rows
                passed += step
            else:
                rows = self.scan(start, stop, wanted)
                bound = None
                shown = [row for row in rows if row.flags & mask != hidden]
                is_sparse = 2 * len(shown) <= wanted
            page += shown
            cursor = _next_key(rows[-1].row) if len(rows) == wanted else bound
            if cursor is None or len(page) == limit or passed >= ROWS_PASSED:
                return page, cursor
            start = cursor
        return page, start

    def tombstones(
        self, start: RowKey, stop: RowKey | None, before_ms: int, limit: int
    ) -> tuple[list[RowAt], RowKey | None]:
        """See IndexReads."""
        page: list[RowAt] = []
        for step in self._steps():
            bound = self._skip_rows(f"{GONE_HEADS} AND", start, stop, step)
            span, arguments = _span(start, stop if bound is None else bound)
            rows: list[Any] = self._db.execute(
                f"SELECT row, ballot FROM {GONE_HEADS} AND {span} AND ballot < ? ORDER BY row LIMIT ?",
                (*arguments, Ballot(before_ms, 0, 0).pack(), limit - len(page)),
            ).fetchall()
            check_order("gone", [row for row, _ in rows], start)
            page += [RowAt(RowKey(row), Ballot.unpack(ballot)) for row, ballot in rows]
            if len(page) == limit:
                return page, _next_key(page[-1].row)
            if bound is None:
                return page, None
            start = bound
        return page, start

    def find_unchosen(self, start: RowKey, count: int) -> tuple[list[RowAt], RowKey | None]:
        """See IndexReads."""
        bound = self._skip_rows(ALL_HEADS, start, None, count)
        span, arguments = _span(start, bound)
        sql = f"SELECT row, ballot FROM head WHERE {span} AND flags & {CHOSEN} = 0 ORDER BY row"
        rows = self._db.execute(sql, arguments).fetchall()
        check_order("head", [row for row, _ in rows], start)
        return [RowAt(RowKey(row), Ballot.unpack(ballot)) for row, ballot in rows], bound

    def _skip_rows(
        self, source: str, start: RowKey, stop: RowKey | None, count: int
    ) -> RowKey | None:
        """Returns the key `count` rows after `start`, which bounds one read, or None if the range is shorter."""
        span, arguments = _span(start, stop)
        sql = f"SELECT row FROM {source} {span} ORDER BY row LIMIT 1 OFFSET {count}"
        bound = self._one(sql, arguments)
        check_order("head", [start, *(bound or ())])
        return RowKey(bound[0]) if bound is not None else None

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
        rows = self._read_checked(f"head WHERE {span} ORDER BY row LIMIT ?", (*arguments, limit))
        self._check_scan(start, [row[0] for row in rows])
        return list(_to_heads(rows).items())

    def _rows(self, columns: str, start: RowKey, stop: RowKey | None, limit: int) -> list[Any]:
        """Returns these columns of up to `limit` head rows of a range, unverified. The first column must be the key."""
        span, arguments = _span(start, stop)
        sql = f"SELECT {columns} FROM head WHERE {span} ORDER BY row LIMIT ?"
        rows = self._db.execute(sql, (*arguments, limit)).fetchall()
        self._check_scan(start, [row[0] for row in rows])
        return rows

    def uploads(self, start: RowKey, stop: RowKey, limit: int) -> list[RowKey]:
        """See IndexReads."""
        sql = "SELECT row FROM upload WHERE row >= ? AND row < ? ORDER BY row LIMIT ?"
        rows = [RowKey(row) for (row,) in self._db.execute(sql, (start, stop, limit))]
        check_order("upload", rows, start)
        return rows

    def sizes_by_tag(self) -> dict[int, tuple[int, int]]:
        """See IndexReads."""
        rows = self._db.execute(
            "SELECT substr(bucket, 17), sum(quota_bytes - tiered_bytes), "
            "sum(versions + delete_markers + uploads) FROM usage GROUP BY 1"
        )
        return {int(tag or 0) << TAG_SHIFT: (int(size), int(count)) for tag, size, count in rows}

    def shard(self, data_id: DataId, position: int) -> ShardRow | None:
        """See IndexReads."""
        return next((row for row in self.shards_of(data_id) if row.position == position), None)

    def shards_of(self, data_id: DataId) -> list[ShardRow]:
        """See IndexReads."""
        shards = self._read_shards("data_id=?", (data_id,))
        # Otherwise the garbage collector could delete the shards of another body.
        check_matches("shard", [row.data_id for row in shards], (data_id,))
        return shards

    def shards_after(self, after: DataId, limit: int) -> list[ShardRow]:
        """See IndexReads."""
        bodies = "SELECT DISTINCT data_id FROM shard WHERE data_id > ? ORDER BY data_id LIMIT ?"
        shards = self._read_shards(
            f"data_id IN ({bodies}) ORDER BY data_id, position", (after, limit)
        )
        check_order("shard", [(row.data_id, row.position) for row in shards], (after + b"\0",))
        return shards

    def _read_shards(self, condition: str, arguments: Sequence[Any]) -> list[ShardRow]:
        """Returns the rows of the shard table that match `condition`, which is the SQL after WHERE."""
        sql = f"SELECT data_id, position, owner, bytes, digests, body FROM shard WHERE {condition}"
        return [
            ShardRow(
                data_id=data_id,
                position=position,
                owner=owner,
                payload_bytes=size,
                digests=digests,
                body=body,
            )
            for data_id, position, owner, size, digests, body in self._db.execute(sql, arguments)
        ]

    def unchecked_bodies(self, after: DataId, last: DataId) -> dict[DataId, RowKey]:
        """See IndexReads."""
        sql = (
            "SELECT data_id, owner FROM shard WHERE data_id > ? AND data_id <= ? AND NOT EXISTS "
            f"(SELECT 1 FROM note WHERE kind={CheckKind.OWN:d} AND data_id = shard.data_id) "
            "AND NOT EXISTS (SELECT 1 FROM garbage WHERE data_id = shard.data_id)"
        )
        owners: list[Any] = self._db.execute(sql, (after, last)).fetchall()
        return dict(owners)

    def checked_bytes(self, until_ms: int, above_rank: bytes) -> int:
        """See IndexReads."""
        sql = (
            "SELECT sum((SELECT sum(bytes) FROM shard WHERE data_id = note.data_id)) FROM note "
            f"WHERE kind={CheckKind.OWN:d} AND due_ms <= ? AND rank > ? "
            "AND NOT EXISTS (SELECT 1 FROM garbage WHERE data_id = note.data_id)"
        )
        return int(self._one(sql, (until_ms, above_rank))[0] or 0)

    def hints_after(
        self, after: RowKey, stop: RowKey | None, limit: int
    ) -> list[tuple[RowKey, int]]:
        """See IndexReads."""
        bound = "" if stop is None else "AND row < ? "
        values = (after, limit) if stop is None else (after, stop, limit)
        sql = f"SELECT row, missed FROM hint WHERE row > ? {bound}ORDER BY row LIMIT ?"
        hints = [(RowKey(row), missed) for row, missed in self._db.execute(sql, values)]
        check_order("hint", [after, *(row for row, _ in hints)])
        return hints

    def hints_of(self, rows: Sequence[RowKey]) -> dict[RowKey, int]:
        """See IndexReads."""
        hints = {}
        for row in rows:
            hint = self._one("SELECT missed FROM hint WHERE row=?", (row,))
            if hint is not None:
                hints[row] = int(hint[0])
        return hints

    def due_garbage(self, now_ms: int, limit: int, after_ms: int = -1) -> list[tuple[DataId, int]]:
        """See IndexReads."""
        sql = "SELECT data_id, due_ms FROM garbage WHERE due_ms > ? AND due_ms <= ? ORDER BY due_ms LIMIT ?"
        rows = self._db.execute(sql, (after_ms, now_ms, limit))
        return [(DataId(data_id), due) for data_id, due in rows]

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
        sql = (
            "SELECT data_id, packed FROM note WHERE kind=? AND data_id > ? ORDER BY data_id LIMIT ?"
        )
        checks = self._db.execute(sql, (kind, after, limit)).fetchall()
        check_order("note", [after, *(data_id for data_id, _ in checks)])
        return [packed for _, packed in checks]

    def missing_shards_after(self, after: DataId, limit: int) -> list[tuple[DataId, int, RowKey]]:
        """See IndexReads."""
        sql = "SELECT data_id, position, owner FROM heal WHERE data_id > ? ORDER BY data_id, position LIMIT ?"
        queued: list[Any] = self._db.execute(sql, (after, limit)).fetchall()
        check_order("heal", [row[:2] for row in queued], (after + b"\0",))
        return queued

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
        ignored = sum(int(self._one(sql, (data_id,))[0]) for data_id in without)
        return self._count_queued_repairs() - ignored

    def _count_queued_repairs(self) -> int:
        return self.count("heal")

    def _count_queued_moves(self) -> int:
        return int(self._one("SELECT count(*) FROM heal WHERE reason=?", (MOVING,))[0])

    def backlog(self, without: Collection[DataId]) -> Backlog:
        """See IndexReads."""
        self.begin_slice()
        return read_backlog(self._db, self._steps(), without, self._count_queued_moves())

    def count(self, table: str) -> int:
        """See IndexReads."""
        assert table in {"heal", "hint", "garbage", "shard", "head", "note"}
        return int(self._one(f"SELECT count(*) FROM {table}")[0])

    def control(self) -> Control:
        """Returns the acceptor's durable state."""
        values = dict(self._db.execute("SELECT name, value FROM ctl"))
        return unpack_control(values, self._db.execute("SELECT bucket, epoch, dead FROM fence"))

    def value(self, name: str) -> bytes | None:
        """See IndexReads."""
        row = self._one("SELECT value FROM ctl WHERE name=?", (name,))
        return row[0] if row is not None else None


def _to_heads(rows: Sequence[CheckedRow]) -> dict[RowKey, HeadRow | None]:
    """Returns complete rows by their keys. A row that has failed its checksum maps to None."""
    return {
        row: None if ballot is None else HeadRow(row, Ballot.unpack(ballot), flags, state, bodies)
        for row, ballot, flags, state, bodies in rows
    }


def _in_lists(keys: Sequence[Any]) -> Iterator[tuple[str, tuple[Any, ...]]]:
    """Splits keys into lists for IN, and yields the placeholders and values of each.

    Lists are padded to a power of two, because each distinct length is compiled and cached as its own statement.
    """
    for start in range(0, len(keys), _MAX_KEYS):
        values = keys[start : start + _MAX_KEYS]
        size = 1 << (len(values) - 1).bit_length()
        padding = (None,) * (size - len(values))
        yield f"({','.join('?' * size)})", (*values, *padding)


def _span(start: RowKey, stop: RowKey | None) -> tuple[str, tuple[RowKey, ...]]:
    """Returns the SQL condition start <= row < stop and its parameters.

    A missing `stop` is not expressed with OR, because SQLite would then always scan to the end of the table.
    """
    return ("row >= ?", (start,)) if stop is None else ("row >= ? AND row < ?", (start, stop))


def _next_key(row: RowKey) -> RowKey:
    """Returns the smallest key that sorts after `row`."""
    return RowKey(row + b"\0")

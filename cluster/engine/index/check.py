"""Integrity checks of a drive's index, which find corrupt rows and shards that are referenced but missing."""

from abc import abstractmethod
from collections.abc import Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager, suppress
from typing import Any

import apsw
import attrs
import msgspec

from cluster.base.ids import DataId, RowKey
from cluster.engine.index.key_order import MisplacedPageError, check_order
from cluster.engine.index.reads.queries import GONE_HEADS, OUTBOX_HEADS, SqlIndex
from cluster.engine.index.rows import HeadRow, ShardRow, body_crc, unpack_bodies
from cluster.engine.index.schema import SqlConnection
from cluster.engine.index.sqlite import Index
from cluster.register.holdings import DriveRole, Holdings
from cluster.register.keys import owner_row
from cluster.register.messages import CHOSEN
from cluster.register.records import decode_state, named_parts

_ROW_BYTES = 200  # approximate size of a head row without its state
_TREE_ROWS = 256
# A repair leaves the entries of lost rows in these SQL indexes, and their queries skip them.
_HARMLESS_FINDINGS = {"ok", *(f"wrong # of entries in index {name}" for name in ("gone", "outbox"))}
type TreeKey = tuple[Any, ...]
# All B-trees, each with its key. An SQL index also has the source of a query that reads it.
TREES = {
    **dict.fromkeys(("head", "upload", "hint"), ("row", "")),
    **dict.fromkeys(("usage", "fence"), ("bucket", "")),
    **dict.fromkeys(("shard", "heal"), ("data_id, position", "")),
    "body": ("id", ""),
    "ctl": ("name", ""),
    "garbage": ("data_id", ""),
    "note": ("kind, data_id", ""),
    "garbage_due": ("due_ms, data_id", "garbage INDEXED BY garbage_due WHERE true"),
    "note_due": ("kind, due_ms, data_id", "note INDEXED BY note_due WHERE true"),
    "gone": ("row", GONE_HEADS),
    "outbox": ("row", OUTBOX_HEADS),
}


@attrs.define
class CheckedHeads:
    """The result of checking one page of registers."""

    size: int = 0  # bytes read
    next: RowKey | None = None  # start of the next page, or None after the last
    bad_rows: list[RowKey] = attrs.field(factory=list)
    bad_bodies: list[tuple[RowKey, int]] = attrs.field(factory=list)  # (row, body rowid)
    # The missing shards, each with its owner's row and its position.
    lacking: dict[DataId, tuple[RowKey, int]] = attrs.field(factory=dict)


def find_table_damage(db: apsw.Connection, table: str) -> str:
    """Returns the first finding of SQLite's integrity check on a table and its indexes, or "". Raises apsw.Error."""
    findings = (str(text) for (text,) in db.execute(f"PRAGMA integrity_check({table})").fetchall())
    return next((finding for finding in findings if finding not in _HARMLESS_FINDINGS), "")


class SqlChecks[Db: SqlConnection](SqlIndex[Db]):
    """The reads of the scrubber. It has a separate connection, so that they do not delay clients.

    All methods block and must run in a worker thread.
    """

    @abstractmethod
    def file_bytes(self) -> int:
        """Returns the size of the index in bytes."""

    @abstractmethod
    def _snapshot(self) -> AbstractContextManager[None]:
        """Runs the block in one read transaction."""

    def check_heads(
        self, start: RowKey, limit: int, holdings: Holdings, old_ms: int
    ) -> CheckedHeads:
        """Verifies up to `limit` registers and their body rows, and finds referenced shards that the drive lacks.

        Only the shards of partitions in which the drive votes are expected, and only for ballots up to the hybrid time
        `old_ms`, because newer shards may still arrive.
        """
        page = CheckedHeads()
        owners: dict[DataId, tuple[RowKey, int]] = {}
        with self._snapshot():
            heads = self.checked_heads(start, None, limit)
            for row, head in heads:
                if head is None:
                    page.bad_rows.append(row)
                    continue
                bodies = self._check_bodies(head, page)
                page.size += _ROW_BYTES + len(head.state) + sum(map(len, bodies.values()))
                holding = holdings.find(row)
                is_old = head.flags & CHOSEN and head.ballot.hlc <= old_ms
                if is_old and holding is not None and holding.role is DriveRole.VOTER:
                    named = _named_data(head, bodies)
                    owners |= dict.fromkeys(named, (owner_row(row), holding.position))
            stored = self._find_stored(list(owners))
            page.lacking = {data_id: owners[data_id] for data_id in owners if data_id not in stored}
        if len(heads) == limit:
            page.next = RowKey(heads[-1][0] + b"\0")
        return page

    def count_in_use(self, bodies: Sequence[DataId]) -> int:
        """Returns how many of these bodies have a shard on the drive, and are not garbage."""
        garbage = self._among("SELECT data_id FROM garbage WHERE data_id IN", bodies)
        return len(self._find_stored(bodies).difference(data_id for (data_id,) in garbage))

    def _find_stored(self, bodies: Sequence[DataId]) -> set[DataId]:
        """Returns those of the bodies that have a shard on the drive, even if it is known to be corrupt."""
        rows = self._among("SELECT data_id FROM shard WHERE data_id IN", bodies)
        return {data_id for (data_id,) in rows}.intersection(bodies)

    def _check_bodies(self, head: HeadRow, page: CheckedHeads) -> dict[bytes, bytes]:
        """Returns the intact bodies of a row by their ids, and adds the others to `page.bad_bodies`."""
        bodies: dict[bytes, bytes] = {}
        for body, rowid in unpack_bodies(head.bodies).items():
            data = self.body(rowid)
            if data is None:
                page.bad_bodies.append((head.row, rowid))
            else:
                bodies[body] = data
        return bodies

    def check_shards(
        self, after: DataId, before: DataId | None, limit: int
    ) -> list[tuple[ShardRow, bool]]:
        """Returns the shards of the next `limit` bodies in order, each with a flag that says whether it is intact.

        Only small shards, which are stored in the index, are verified here. For shard files the flag is always True.
        """
        stop = "" if before is None else "AND data_id < ? "
        values = (after, limit) if before is None else (after, before, limit)
        rows: list[Any] = self._db.execute(
            "SELECT data_id, position, owner, bytes, digests, body, data, crc FROM shard LEFT JOIN body ON id = body "
            f"WHERE data_id IN (SELECT DISTINCT data_id FROM shard WHERE data_id > ? {stop}ORDER BY data_id LIMIT ?) "
            "ORDER BY data_id, position",
            values,
        ).fetchall()
        check_order("shard", [row[:2] for row in rows], (after + b"\0",))
        checked = []
        for data_id, position, owner, size, digests, rowid, data, crc in rows:
            shard = ShardRow(
                data_id=data_id,
                position=position,
                owner=owner,
                payload_bytes=size,
                digests=digests,
                body=rowid,
            )
            if rowid is None:
                is_intact = True
            else:
                is_intact = data is not None and len(data) == size and body_crc(rowid, data) == crc
            checked.append((shard, is_intact))
        return checked

    def shard_bytes(self, after: DataId, before: DataId | None) -> int:
        """Returns the total size of the shards strictly between two data ids. This scans all their rows."""
        stop = "" if before is None else " AND data_id < ?"
        values = (after,) if before is None else (after, before)
        sql = f"SELECT sum(bytes) FROM shard WHERE data_id > ?{stop}"
        return int(self._one(sql, values)[0] or 0)

    def ends(self) -> tuple[DataId, DataId] | None:
        """Returns the oldest and newest data ids that have a shard here, or None if there are no shards."""
        end = "(SELECT data_id FROM shard ORDER BY data_id {} LIMIT 1)"
        oldest, newest = self._one(f"SELECT {end.format('ASC')}, {end.format('DESC')}")
        return None if oldest is None else (DataId(oldest), DataId(newest))


class IndexCheck(Index, SqlChecks[apsw.Connection]):
    """The checks of an index in SQLite."""

    def check_pages(self) -> None:
        """Verifies the checksum, structure and order of every database page in use. Raises apsw.Error."""
        # A check of the whole file would also report the pages that a repair has detached.
        tables = self._db.execute("SELECT name FROM sqlite_schema WHERE type='table'").fetchall()
        for (table,) in [("sqlite_schema",), *tables]:
            self._check_table(str(table))

    def _check_table(self, table: str) -> None:
        """Runs SQLite's integrity check on a table and its SQL indexes. Raises apsw.Error if it finds damage."""
        finding = find_table_damage(self._db, table)
        if f"error code={apsw.SQLITE_IOERR_DATA}" in finding:
            raise apsw.exception_for(apsw.SQLITE_IOERR_DATA)  # as any other read of the page would
        if finding:
            raise apsw.CorruptError(finding.splitlines()[-1])

    def check_references(self) -> None:
        """Raises MisplacedPageError if two rows claim one page, as an old leaf does. It reads the whole index."""
        if "2nd reference" in self._one("PRAGMA quick_check")[0]:
            raise MisplacedPageError("body")

    def read_tree(self, name: str, after: TreeKey) -> TreeKey:
        """Reads the next rows of one of TREES after the key `after`, so that SQLite verifies their pages.

        Returns the key at which to continue. The empty tuple stands for the start in `after`, and for the end in the
        result.
        """
        key, source = TREES[name]
        columns = key
        if not source:  # all columns of a table are read, because they may be in overflow pages
            columns = f"{key}, *"
            source = f"{name} WHERE true"
        marks = ",".join("?" * len(after))
        condition = f"AND ({key}) > ({marks})" if after else ""
        rows = self._db.execute(
            f"SELECT {columns} FROM {source} {condition} ORDER BY {key} LIMIT {_TREE_ROWS}", after
        )
        key_columns = key.count(",") + 1
        keys = [row[:key_columns] for row in rows]
        check_order(name, [after, *keys])
        return keys[-1] if len(keys) == _TREE_ROWS else ()

    def file_bytes(self) -> int:
        """Returns the size of the database in bytes, without the write-ahead log."""
        return int(self._one("PRAGMA page_count")[0]) * int(self._one("PRAGMA page_size")[0])

    @contextmanager
    def _snapshot(self) -> Iterator[None]:
        """Runs the block in one read transaction."""
        self._db.execute("BEGIN")
        try:
            yield
        finally:
            if self._db.in_transaction:  # an I/O error ends it
                self._db.execute("ROLLBACK")


def _named_data(head: HeadRow, bodies: dict[bytes, bytes]) -> Sequence[DataId]:
    """Returns the data ids of the bodies whose shards a record owns."""
    with suppress(msgspec.DecodeError):  # the checksum passed; readers report this error
        parts = named_parts(decode_state(head.state), bodies.get)
        return [part.data_id for part in parts if part.shared is None]
    return ()

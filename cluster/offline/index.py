"""Reads a drive's index without writing to it, and around its damage. All I/O blocks.

Rows are also taken from pages that fail their checksums, because every register and body has a checksum of its own.
"""

from collections.abc import Iterator, Sequence
from contextlib import suppress
from itertools import chain, groupby
from operator import attrgetter
from pathlib import Path

import msgspec

from cluster.base.clock import BALLOT_BYTES, Ballot
from cluster.base.ids import DataId, RowKey
from cluster.engine.index.file_format.btree import Column
from cluster.engine.index.losses import LOSSES, NO_LOSSES, decode_losses
from cluster.engine.index.rows import HeadRow, body_crc, unpack_bodies
from cluster.engine.index.schema import SCHEMA_VERSION
from cluster.engine.index.sqlite import INDEX_FILE
from cluster.engine.local.file_system.file_ops import FileOps
from cluster.offline.pages import RawPages
from cluster.offline.trees import Key, PageBounds, RawTree
from cluster.register.anti_entropy import FIRST_ROW
from cluster.register.keys import AFTER_SYSTEM

_TABLES = "head", "body", "shard", "fence", "usage", "ctl"
# The positions of columns, as in INDEX_SCHEMA.
_HEAD_NUMBERS = 6  # 0 unless the row counts towards the usage of its bucket
_HEAD_BYTES = 7
_SHARD_BODY = 5  # the body row of a shard that is stored in the index
_USAGE_BYTES = 5


class UnreadableIndexError(Exception):
    """The index cannot be read at all."""


class ReadOnlyIndex:
    """The index of a drive that no node has open. Only the constructor raises an error on corruption."""

    def __init__(self, root: Path) -> None:
        """Opens the index in a directory. Raises UnreadableIndexError."""
        try:
            pages = RawPages(root / INDEX_FILE, FileOps())
        except OSError as error:
            raise UnreadableIndexError(str(error)) from error
        self.close = pages.close
        has_header = pages.is_intact(1, pages.read(1))
        if has_header and pages.version not in {None, SCHEMA_VERSION}:
            self.close()
            raise UnreadableIndexError(f"it has the unknown version {pages.version}")
        roots = pages.find_roots()
        self._trees = {name: RawTree(pages, name, roots[name]) for name in _TABLES}
        # A repair cuts damaged pages out of the trees, and records the lost ranges of keys.
        self._has_cuts = False
        self._losses = NO_LOSSES
        with suppress(msgspec.DecodeError):  # the checksum of its page has failed
            stored = self.value(LOSSES)
            self._has_cuts = stored is not None
            self._losses = decode_losses(stored)
        self._lacks_rows = pages.has_lost_commits or not has_header or bool(self._losses.ranges)

    @property
    def is_damaged(self) -> bool:
        """Whether the reads so far may have missed rows."""
        return self._lacks_rows or any(tree.is_damaged for tree in self._trees.values())

    def find_damage(self) -> bool:
        """Reads all tables, and returns whether any row may be missing."""
        # The objects get a scan of their own, because only that one is compared with the usage totals.
        for head in chain(self.heads(FIRST_ROW, AFTER_SYSTEM), self.heads(AFTER_SYSTEM, None)):
            if self.is_damaged:
                return True
            if any(self.body(rowid) is None for rowid in unpack_bodies(head.bodies).values()):
                return True
        for shard in self._trees["shard"].scan(PageBounds()):
            rowid = _read_integer(shard, _SHARD_BODY)
            if rowid and self.body(rowid) is None:
                return True
        return self.is_damaged or not self.value("layout")

    def value(self, name: str) -> bytes | None:
        """Returns a control value (docs/formats/drive-index.md), or None if it is absent or unreadable."""
        match next(self._find("ctl", (name,)), None):
            case [_, bytes(value)]:
                return value
        return None

    def is_deleted(self, bucket: bytes) -> bool:
        """Returns whether the drive has certainly recorded that the bucket with this id is deleted."""
        # The columns are the bucket, the epoch of the fence, and whether the bucket is deleted.
        is_dead = any(row[2:] == [1] for row in self._find("fence", (bucket,)))
        return is_dead and not self._trees["fence"].is_damaged

    def body(self, rowid: int) -> bytes | None:
        """Returns a body row, or None if it is absent or corrupt."""
        for row in self._find("body", (rowid,)):
            match row:
                case [_, bytes(data), crc] if body_crc(rowid, data) == crc:
                    return data
        return None

    def small_shard(self, data_id: DataId, position: int) -> bytes | None:
        """Returns a shard that is stored in the index, or None if it is a file, absent or corrupt."""
        for row in self._find("shard", (data_id, position)):
            match row:
                case [_, _, _, _, _, int(rowid)] if data := self.body(rowid):
                    return data
        return None

    def heads(self, start: RowKey, stop: RowKey | None) -> Iterator[HeadRow]:
        """Yields the intact rows in [start, stop), in strictly increasing order.

        Orphaned pages may hold older versions of a row, so the one with the highest ballot is chosen.
        """
        for row, versions in groupby(self._scan(start, stop), attrgetter("row")):
            if row != stop:  # the scan includes its upper bound
                yield max(versions, key=attrgetter("ballot"))

    def _scan(self, start: RowKey, stop: RowKey | None) -> Iterator[HeadRow]:
        """Yields each version of the rows in [start, stop] that passes its checksum, and notes if rows are missing."""
        wanted = PageBounds((start,), (stop,) if stop else None)
        lost = [PageBounds((gap.start,), (gap.stop,)) for gap in self._losses.ranges]
        scanned_bytes = 0
        for columns in self._trees["head"].scan(wanted, lost):
            head = _check_head(columns)
            if head is None:
                self._lacks_rows = True
                continue
            if _read_integer(columns, _HEAD_NUMBERS):
                scanned_bytes += _read_integer(columns, _HEAD_BYTES)
            yield head
        # A page whose last write was lost may be valid in every other respect. Only the totals then reveal the loss.
        has_scanned_all_objects = start == AFTER_SYSTEM and stop is None
        if has_scanned_all_objects and self._losses.miscounted is None:
            totals = self._trees["usage"].scan(PageBounds((start,)))
            if scanned_bytes != sum(_read_integer(total, _USAGE_BYTES) for total in totals):
                self._lacks_rows = True

    def _find(self, table: str, key: Key) -> Iterator[list[Column]]:
        """Yields the unverified columns of the rows with this primary key. Damage may have left several."""
        wanted = PageBounds(key, key)
        yield from self._trees[table].scan(wanted)
        # A repair records no lost ranges for these tables, so any of their rows may be on a page that it has cut out.
        if self._has_cuts and table in {"body", "shard"}:
            yield from self._trees[table].scan(wanted, lost=[wanted])


def _read_integer(columns: Sequence[Column], index: int) -> int:
    """Returns a column of a row that may be damaged, or 0 if it is missing or has another type."""
    value = columns[index] if index < len(columns) else None
    return value if isinstance(value, int) else 0


def _check_head(columns: Sequence[Column]) -> HeadRow | None:
    """Builds a row from its columns. Returns None if it fails its checksum."""
    match columns:
        case [bytes(row), bytes(ballot), int(flags), bytes(state), bytes(bodies), crc, *_]:
            if len(ballot) == BALLOT_BYTES:
                head = HeadRow(RowKey(row), Ballot.unpack(ballot), flags, state, bodies)
                return head if head.crc == crc else None
    return None

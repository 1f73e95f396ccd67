"""Reads the registers of a set from whichever of its drives are available. All I/O blocks.

Like a quorum read, it takes the copy of each register with the highest ballot (CASPaxos, Rystsov 2018, 2.2). If the
intact drives form a read quorum, that copy includes every acknowledged change. Otherwise it may be outdated.
"""

import heapq
from collections.abc import Iterator, Sequence
from itertools import groupby

import attrs
import xxhash

from cluster.base.clock import BALLOT_BYTES, BALLOT_ZERO, Ballot
from cluster.base.ids import DriveId, RowKey
from cluster.drives.index.group_commit import ROLLBACK
from cluster.drives.index.rows import HeadRow, unpack_bodies
from cluster.layout.document import SYSTEM, Layout
from cluster.layout.votes import Voters, voters_of
from cluster.offline.drives import OfflineDrive
from cluster.offline.index import ReadOnlyIndex
from cluster.register.records import BodyRef, KeyState, decode_state


@attrs.frozen(eq=False)
class _Source:
    """A drive whose rows are used."""

    drive: DriveId
    index: ReadOnlyIndex
    gc_floor: Ballot  # it may have purged tombstones below this ballot
    is_rolled_back: bool

    @property
    def is_intact(self) -> bool:
        """Whether the absence of a row on this drive can be trusted, for the ranges read so far."""
        return not (self.is_rolled_back or self.index.is_damaged)


_Copy = tuple[HeadRow, _Source]


@attrs.frozen
class FoundRegister:
    """The newest state of a register, and all copies of its row."""

    row: RowKey
    state: KeyState
    _copies: Sequence[_Copy]

    def read_body(self, body: BodyRef) -> bytes | None:
        """Returns a verified body row of the state from any drive, or None if no drive has an intact copy."""
        for head, source in self._copies:
            rowid = unpack_bodies(head.bodies).get(body.id)
            data = source.index.body(rowid) if rowid is not None else None
            if data is not None and xxhash.xxh3_128_digest(data) == body.digest:
                return data
        return None

    def read_document(self) -> bytes | None:
        """Returns the content of a system register, or None if it is deleted or unreadable."""
        live = self.state.live
        return self.read_body(live.body) if live is not None and live.body is not None else None


class OfflineRegisters:
    """The registers of one erasure set, or the system registers."""

    def __init__(self, layout: Layout | None, set_id: int, drives: Sequence[OfflineDrive]) -> None:
        """Selects the drives that the layout assigns to the set, or all drives if there is no layout.

        A replaced drive is ignored, because it still has keys that were deleted later. System registers are also read
        from the drives that held them earlier, because an outdated bucket name is better than none.
        """
        self._voters: Voters | None = voters_of(layout, set_id) if layout is not None else None
        wanted = None if layout is None or set_id == SYSTEM else _row_holders(layout, set_id)
        self._sources = [
            _Source(
                one.drive,
                one.index,
                _read_floor(one.index),
                one.is_marked or bool(one.index.value(ROLLBACK)),
            )
            for one in drives
            if one.drive and one.index and (wanted is None or one.drive in wanted)
        ]

    @property
    def is_empty(self) -> bool:
        """Whether no drive of the set is readable."""
        return not self._sources

    @property
    def has_read_quorum(self) -> bool:
        """Whether the intact drives form a read quorum, so that everything read so far is current and complete."""
        return self._is_read_quorum([one for one in self._sources if one.is_intact])

    def is_bucket_deleted(self, bucket: bytes) -> bool:
        """Returns whether any drive has recorded that the bucket with this id is deleted."""
        return any(source.index.is_deleted(bucket) for source in self._sources)

    def find(self, row: RowKey) -> FoundRegister | None:
        """Returns one register, or None if no drive has it."""
        return next(self.scan(row, RowKey(row + b"\0")), None)

    def scan(self, start: RowKey, stop: RowKey | None) -> Iterator[FoundRegister]:
        """Yields the registers in [start, stop) in order, holding only one row per drive in memory."""

        def read(source: _Source) -> Iterator[_Copy]:
            return ((head, source) for head in source.index.heads(start, stop))

        merged = heapq.merge(*map(read, self._sources), key=_row_of)
        for row, group in groupby(merged, key=_row_of):
            copies = sorted(group, key=lambda copy: copy[0].ballot, reverse=True)
            if not self._was_purged(copies):
                yield FoundRegister(row, decode_state(copies[0][0].state), copies)

    def _was_purged(self, copies: Sequence[_Copy]) -> bool:
        """Returns whether the row is a leftover, on a rolled-back drive, of a key whose tombstone was purged.

        Every read quorum has every acknowledged row unless its tombstone was purged, and a purge raises the floors of
        the drives.
        """
        ballot, holders = copies[0][0].ballot, {source.drive for _, source in copies}
        others = [one for one in self._sources if one.drive not in holders and one.is_intact]
        return self._is_read_quorum([one for one in others if one.gc_floor >= ballot])

    def _is_read_quorum(self, sources: Sequence[_Source]) -> bool:
        voters = self._voters
        if voters is None or not sources:
            return False
        return voters.electorate.read.is_met(voters.bitmap({one.drive for one in sources}))


def _row_of(copy: _Copy) -> RowKey:
    return copy[0].row


def _row_holders(layout: Layout, set_id: int) -> set[DriveId]:
    """Returns the drives of a set's positions, plus the predecessor of each drive that is still copying rows.

    Drives abandoned in a forced recovery are left out, because the survivors continued without their writes.
    """
    positions = layout.erasure_set(set_id).positions
    present = {p.drive for p in positions if p.recovery != "lost"}
    moving = [p for p in positions if not (p.voting or p.recovery)]
    return present | {p.previous.drive for p in moving if p.previous is not None}


def _read_floor(index: ReadOnlyIndex) -> Ballot:
    packed = index.value("gc_floor") or b""
    return Ballot.unpack(packed) if len(packed) == BALLOT_BYTES else BALLOT_ZERO

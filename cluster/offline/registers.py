"""Reads the registers of a set from whichever of its drives are there. Blocking.

Of each register it takes the copy with the highest ballot, as a quorum read does (CASPaxos, Rystsov 2018, 2.2). If the
intact drives are a read quorum, that copy has every acknowledged change. Otherwise it may be outdated.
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
    """A drive whose rows count."""

    drive: DriveId
    index: ReadOnlyIndex
    gc_floor: Ballot  # it may have purged tombstones below this ballot
    is_rolled_back: bool

    @property
    def is_intact(self) -> bool:
        """Whether a row that it does not show is really absent, as far as it has been read."""
        return not (self.is_rolled_back or self.index.is_damaged)


_Copy = tuple[HeadRow, _Source]


@attrs.frozen
class FoundRegister:
    """The newest state of a register, and all copies of its row."""

    row: RowKey
    state: KeyState
    _copies: Sequence[_Copy]

    def read_body(self, body: BodyRef) -> bytes | None:
        """Returns a body row of the state, verified, from any drive; None: no drive has it intact."""
        for head, source in self._copies:
            rowid = unpack_bodies(head.bodies).get(body.id)
            data = source.index.body(rowid) if rowid is not None else None
            if data is not None and xxhash.xxh3_128_digest(data) == body.digest:
                return data
        return None

    def read_document(self) -> bytes | None:
        """Returns the content of a system register; None: it is deleted or unreadable."""
        live = self.state.live
        return self.read_body(live.body) if live is not None and live.body is not None else None


class OfflineRegisters:
    """The registers of one erasure set, or the system registers."""

    def __init__(self, layout: Layout | None, set_id: int, drives: Sequence[OfflineDrive]) -> None:
        """Uses those of the drives that the layout names for the set; without a layout, all of them.

        A drive that was replaced is left out, because it has keys that were deleted since. The system registers are
        also read from drives that held them earlier: an outdated name of a bucket is better than none.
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
        """Whether no drive is there to read from."""
        return not self._sources

    @property
    def has_read_quorum(self) -> bool:
        """Whether all that was read so far is up to date and complete."""
        return self._is_read_quorum([one for one in self._sources if one.is_intact])

    def is_bucket_deleted(self, bucket: bytes) -> bool:
        """Whether a drive was told that the bucket with this id is deleted."""
        return any(source.index.is_deleted(bucket) for source in self._sources)

    def find(self, row: RowKey) -> FoundRegister | None:
        """Reads one register; None: no drive has it."""
        return next(self.scan(row, RowKey(row + b"\0")), None)

    def scan(self, start: RowKey, stop: RowKey | None) -> Iterator[FoundRegister]:
        """Yields the registers with start <= row < stop in order. It holds one row of each drive at a time."""

        def read(source: _Source) -> Iterator[_Copy]:
            return ((head, source) for head in source.index.heads(start, stop))

        merged = heapq.merge(*map(read, self._sources), key=_row_of)
        for row, group in groupby(merged, key=_row_of):
            copies = sorted(group, key=lambda copy: copy[0].ballot, reverse=True)
            if not self._was_purged(copies):
                yield FoundRegister(row, decode_state(copies[0][0].state), copies)

    def _was_purged(self, copies: Sequence[_Copy]) -> bool:
        """Whether the row is a leftover on a drive that was rolled back, of a key whose tombstone is gone.

        A read quorum has every acknowledged row, unless its tombstone was purged, which raises the floors of the
        drives.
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
    """The drives of a set's positions, and the former drive of a position whose new one has not copied all rows yet.

    A drive that a forced recovery has given up is not among them: the survivors have gone on without its writes.
    """
    positions = layout.erasure_set(set_id).positions
    present = {p.drive for p in positions if p.recovery != "lost"}
    moving = [p for p in positions if not (p.voting or p.recovery)]
    return present | {p.previous.drive for p in moving if p.previous is not None}


def _read_floor(index: ReadOnlyIndex) -> Ballot:
    packed = index.value("gc_floor") or b""
    return Ballot.unpack(packed) if len(packed) == BALLOT_BYTES else BALLOT_ZERO

"""Reads the registers of a key space from whichever of its drives are available. All I/O blocks.

Like a quorum read, it takes the copy of each register with the highest ballot (CASPaxos, Rystsov 2018, 2.2). If the
intact drives form a read quorum, that copy includes every acknowledged change. Otherwise it may be outdated.
"""

import heapq
from collections.abc import Iterator, Sequence
from contextlib import suppress
from itertools import groupby
from typing import NamedTuple

import attrs
import msgspec
import xxhash

from cluster.base.clock import BALLOT_BYTES, BALLOT_ZERO, Ballot
from cluster.base.ids import DriveId, PartitionId, RowKey
from cluster.engine.index.group_commit import ROLLBACK
from cluster.engine.index.rows import HeadRow, unpack_bodies
from cluster.layout.document import Layout
from cluster.layout.partitions import SYSTEM, KeySpace, Partition
from cluster.layout.votes import Voters, voters_of
from cluster.offline.drives import OfflineDrive
from cluster.offline.index import ReadOnlyIndex
from cluster.register.holdings import Holdings, HoldingsRecord
from cluster.register.keys import system_row
from cluster.register.partitions import partition_of
from cluster.register.records import BodyRef, KeyState, decode_state
from cluster.topology.agreement import read_copy

_holdings_decoder = msgspec.msgpack.Decoder(HoldingsRecord)


@attrs.frozen(eq=False)
class _Source:
    """A drive whose rows are used."""

    drive: DriveId
    index: ReadOnlyIndex
    gc_floor: Ballot  # it may have purged tombstones below this ballot
    is_rolled_back: bool
    partitions: frozenset[PartitionId]  # those for which its rows are used

    @property
    def is_intact(self) -> bool:
        """Whether the absence of a row on this drive can be trusted, for the ranges read so far."""
        return not (self.is_rolled_back or self.index.is_damaged)


class _Copy(NamedTuple):
    """The row of a register on one drive."""

    head: HeadRow
    source: _Source


@attrs.frozen
class FoundRegister:
    """The newest state of a register, and all copies of its row."""

    row: RowKey
    state: KeyState
    _copies: Sequence[_Copy]  # newest first

    @property
    def ballot(self) -> Ballot:
        """The ballot of the state."""
        return self._copies[0].head.ballot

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
    """The registers of one key space."""

    def __init__(
        self, layout: Layout | None, key_space: KeySpace, drives: Sequence[OfflineDrive]
    ) -> None:
        """Selects the drives that the layout assigns to each partition, or all if there is no layout.

        The rows of a partition that has left a drive are ignored, because they include keys that were deleted later.
        System registers are also read from the drives that held them earlier, because an outdated bucket name is better
        than none.
        """
        self._key_space = key_space
        self._mask = 0 if layout is None else layout.mask
        self._voters: dict[PartitionId, Voters] = {}
        holders: dict[PartitionId, set[DriveId]] = {}
        if layout is not None:
            if key_space is KeySpace.SYSTEM:
                self._voters = {SYSTEM: voters_of(layout, SYSTEM)}
            else:
                holders = {partition.id: _row_holders(partition) for partition in layout.partitions}
                self._voters = {partition: voters_of(layout, partition) for partition in holders}
        self._sources: list[_Source] = []
        for offline in drives:
            if offline.drive is None or offline.index is None:
                continue
            holdings = _read_holdings(offline.drive, offline.index, layout)
            if key_space is KeySpace.SYSTEM:
                partitions = {SYSTEM}
            else:
                assigned = {
                    partition
                    for partition, holder_ids in holders.items()
                    if offline.drive in holder_ids
                }
                partitions = assigned - holdings.stale
            if partitions:
                source = _Source(
                    drive=offline.drive,
                    index=offline.index,
                    is_rolled_back=offline.is_marked or bool(offline.index.value(ROLLBACK)),
                    gc_floor=_read_floor(offline.index),
                    partitions=frozenset(partitions),
                )
                self._sources.append(source)

    @property
    def is_empty(self) -> bool:
        """Whether none of the drives is readable."""
        return not self._sources

    @property
    def has_read_quorum(self) -> bool:
        """Whether the intact drives form a read quorum of every partition, so that all that was read is current."""
        intact = [source for source in self._sources if source.is_intact]
        return bool(self._voters) and all(
            self._is_read_quorum(partition, intact) for partition in self._voters
        )

    def is_bucket_deleted(self, bucket: bytes) -> bool:
        """Returns whether any drive has recorded that the bucket with this id is deleted."""
        return any(source.index.is_deleted(bucket) for source in self._sources)

    def find(self, row: RowKey) -> FoundRegister | None:
        """Returns one register, or None if no drive has it."""
        return next(self.scan(row, RowKey(row + b"\0")), None)

    def read_document(self, name: bytes) -> bytes | None:
        """Returns the content of a system register, or None if it is absent, deleted or unreadable."""
        register = self.find(system_row(name))
        return None if register is None else register.read_document()

    def scan(self, start: RowKey, stop: RowKey | None) -> Iterator[FoundRegister]:
        """Yields the registers in [start, stop) in order, holding only one row per drive in memory."""

        def read(source: _Source) -> Iterator[_Copy]:
            heads = source.index.heads(start, stop)
            return (_Copy(head, source) for head in heads if self._is_used(head, source))

        merged = heapq.merge(*map(read, self._sources), key=_row_of)
        for row, group in groupby(merged, key=_row_of):
            copies = sorted(group, key=lambda copy: copy.head.ballot, reverse=True)
            if not self._was_purged(copies):
                yield FoundRegister(row, decode_state(copies[0].head.state), copies)

    def _locate(self, row: RowKey) -> PartitionId:
        return SYSTEM if self._key_space is KeySpace.SYSTEM else partition_of(self._mask, row)

    def _is_used(self, head: HeadRow, source: _Source) -> bool:
        """Returns whether a row belongs to a partition that its drive still holds."""
        return self._locate(head.row) in source.partitions

    def _was_purged(self, copies: Sequence[_Copy]) -> bool:
        """Returns whether the row is a leftover, on a rolled-back drive, of a key whose tombstone was purged.

        `copies` are those of one register, newest first. Every read quorum has every acknowledged row unless its
        tombstone was purged, and a purge raises the floors of the drives. So the row is a leftover if a read quorum of
        intact drives lacks it, and has floors that cover its ballot.
        """
        newest = copies[0].head
        holders = {copy.source.drive for copy in copies}
        others = [
            source for source in self._sources if source.drive not in holders and source.is_intact
        ]
        purgers = [source for source in others if source.gc_floor >= newest.ballot]
        return self._is_read_quorum(self._locate(newest.row), purgers)

    def _is_read_quorum(self, partition: PartitionId, sources: Sequence[_Source]) -> bool:
        """Returns whether these drives include a read quorum of a partition. Without a layout, none do."""
        voters = self._voters.get(partition)
        drives = {source.drive for source in sources if partition in source.partitions}
        if voters is None or not drives:
            return False
        return voters.electorate.read.is_met(voters.bitmap(drives))


def _row_of(copy: _Copy) -> RowKey:
    return copy.head.row


def _row_holders(partition: Partition) -> set[DriveId]:
    """Returns the drives that may have current rows of a partition.

    These are the drives of its positions, both drives of a handover, and the predecessor of a drive that is still
    copying the rows. Drives abandoned in a forced recovery are left out, because the survivors continued without their
    writes.
    """
    positions = partition.positions
    present = {position.drive for position in positions if position.recovery != "lost"}
    others = [
        position.previous for position in positions if not (position.voting or position.recovery)
    ]
    others += [position.partner for position in positions if position.handover]
    return present | {ref.drive for ref in others if ref is not None}


def _read_holdings(drive: DriveId, index: ReadOnlyIndex, layout: Layout | None) -> Holdings:
    """Returns the holdings that the drive would have after storing the layout, which may be newer than its own."""
    record = None
    with suppress(msgspec.DecodeError):
        record = _holdings_decoder.decode(index.value("holdings") or b"")
    own = read_copy(index.value("layout") or b"")
    if record is None:
        own = None  # the record is damaged, so only the layout tells what the drive holds
    stored = Holdings.stored(drive, own, record)
    return stored if layout is None else stored.under(drive, layout)


def _read_floor(index: ReadOnlyIndex) -> Ballot:
    """Returns the ballot below which a drive may have purged tombstones, or zero if that is unreadable."""
    packed = index.value("gc_floor") or b""
    return Ballot.unpack(packed) if len(packed) == BALLOT_BYTES else BALLOT_ZERO

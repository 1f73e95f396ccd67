"""The durable queues of subscribers. Each is a range of registers in one partition.

Such a register, a segment, holds a batch of changes as its body row. It is named after its oldest change, so the first
segment of a queue bounds the age of all others. A segment is deleted when its changes have been processed. If only some
have been, it keeps the others and is marked as deferred.
"""

from collections.abc import Collection, Sequence
from contextlib import suppress
from functools import partial

import msgspec

from cluster.base.clock import BALLOT_ZERO
from cluster.base.errors import CorruptError, PreconditionError
from cluster.base.ids import RowKey
from cluster.base.supervision import run_together
from cluster.feed.model import ObjectChange
from cluster.metadata.register_client import RegisterClient, RegisterRef
from cluster.metadata.scan import Scanner, Span
from cluster.register.eras import ANY_EPOCH
from cluster.register.keys import (
    QUEUES,
    bucket_of,
    end_of,
    is_segment,
    queue_id,
    segment_row,
)
from cluster.register.mutations import DeleteVersion, Precondition, Present
from cluster.register.records import Version

SEGMENT_CHANGES = 256  # at most
_SEGMENTS_AT_ONCE = 32
_DEFERRED = b"deferred"  # the attributes of such a segment

_encoder = msgspec.msgpack.Encoder()
_decoder = msgspec.msgpack.Decoder(list[ObjectChange])


class QueueSegment(msgspec.Struct, frozen=True):
    """A segment that has been read. It has no changes if no drive could return them."""

    row: RowKey
    is_deferred: bool
    changes: Sequence[ObjectChange]


def is_deferred(segment: Version) -> bool:
    """Returns whether the subscriber has been offered the changes of a segment, and has left them."""
    return segment.attributes == _DEFERRED


def in_order(segments: Sequence[QueueSegment]) -> list[ObjectChange]:
    """Returns the changes of some segments by their sequencers, without duplicates."""
    changes = {change: None for segment in segments for change in segment.changes}
    return sorted(changes, key=lambda change: change.sequencer)


class ChangeQueue:
    """The queue of one subscriber. Any number of nodes may use it at once. Methods raise ClusterError."""

    def __init__(self, registers: RegisterClient, subscriber: str) -> None:
        self._registers = registers
        self.subscriber = subscriber
        self.start = RowKey(queue_id(subscriber))
        # All segments of the queue are in the partition of this row.
        self.first_row = segment_row(subscriber, 0, BALLOT_ZERO)

    async def append(self, changes: Sequence[ObjectChange]) -> None:
        """Stores changes durably. After an error, some of them may have been stored."""
        for start in range(0, len(changes), SEGMENT_CHANGES):
            batch = changes[start : start + SEGMENT_CHANGES]
            oldest_ms = min(change.time_ms for change in batch)
            await self._write(
                segment_row(self.subscriber, oldest_ms, self._registers.clock.tick()), batch
            )

    async def read(
        self, start: RowKey, *, skips_deferred: bool = False, least: int = SEGMENT_CHANGES
    ) -> tuple[list[QueueSegment], RowKey | None]:
        """Reads segments from the row `start` on. Returns them, and the row at which to continue, or None at the end.

        It stops once they have `least` changes together, or after _SEGMENTS_AT_ONCE rows. With `skips_deferred`, the
        result may be empty before the end.
        """
        span = Span(
            start=start,
            stop=end_of(self.start),
            bucket_epoch=ANY_EPOCH,
            owner=self.first_row,
            skips_corrupt=True,
        )
        rows, following = await Scanner(self._registers).scan(span, _SEGMENTS_AT_ONCE)
        segments = list[QueueSegment]()
        count = 0
        for scanned in rows:
            if count >= least:
                return segments, scanned.row
            state = scanned.state
            assert state is not None
            segment = state.versions[0]
            if not (skips_deferred and is_deferred(segment)):
                changes = await self._read_changes(scanned.row, segment)
                segments.append(QueueSegment(scanned.row, is_deferred(segment), changes))
                count += len(changes)
        return segments, following

    async def list_segments(self, since_ms: int, limit: int) -> list[Version]:
        """Returns the first segments that have no change before `since_ms`, without reading their changes."""
        start = segment_row(self.subscriber, since_ms, BALLOT_ZERO)
        span = Span(start=start, stop=end_of(self.start), bucket_epoch=ANY_EPOCH)
        rows, _ = await Scanner(self._registers).scan(span, limit)
        return [scanned.state.versions[0] for scanned in rows if scanned.state is not None]

    async def _read_changes(self, row: RowKey, segment: Version) -> Sequence[ObjectChange]:
        """Returns the changes of a segment, or none if they are corrupt or on no drive that answers."""
        assert segment.body is not None
        with suppress(CorruptError):  # it must not block the rest of the queue
            if data := await self._registers.read_body(self._ref(row), segment.body):
                return _decoder.decode(data)
        return ()

    async def settle(
        self, segments: Sequence[QueueSegment], left: Collection[ObjectChange]
    ) -> None:
        """Removes the changes of these segments from the queue, except those in `left`, which are deferred."""
        kept = set(left)

        async def settle_one(segment: QueueSegment) -> None:
            changes = [change for change in segment.changes if change in kept] if kept else []
            if not changes:
                await self._registers.commit(self._ref(segment.row), DeleteVersion())
            elif len(changes) < len(segment.changes) or not segment.is_deferred:
                # A deferred segment of which nothing was processed needs no write.
                with suppress(PreconditionError):  # another node has processed all of them
                    await self._write(segment.row, changes, _DEFERRED, (Present(),))

        readable = [segment for segment in segments if segment.changes]
        await run_together(*(partial(settle_one, segment) for segment in readable))

    async def _write(
        self,
        row: RowKey,
        changes: Sequence[ObjectChange],
        attributes: bytes = b"",
        expect: tuple[Precondition, ...] = (),
    ) -> None:
        """Stores a segment. Its size is the number of its changes, so that the totals of the drives count these."""
        data = _encoder.encode(changes)
        size = len(changes)
        await self._registers.write_value(
            self._ref(row), data, expect=expect, size=size, attributes=attributes
        )

    def _ref(self, row: RowKey) -> RegisterRef:
        return RegisterRef(row, ANY_EPOCH)


async def first_segments(registers: RegisterClient) -> list[RowKey]:
    """Returns the first row of each queue that is not empty. It costs a round for each of them."""
    rows: list[RowKey] = []
    cursor: RowKey | None = RowKey(QUEUES)
    stop = end_of(QUEUES)
    while cursor is not None and cursor < stop:
        span = Span(start=cursor, stop=stop, bucket_epoch=ANY_EPOCH, skips_corrupt=True)
        page, cursor = await Scanner(registers).scan(span, 1)
        if page:
            if is_segment(page[0].row):
                rows.append(page[0].row)
            # The rows of a queue share a prefix, like those of a bucket. This skips to the next queue.
            cursor = end_of(bucket_of(page[0].row))
    return rows

"""Moves changes from the records that hold them to the queues of their subscribers (I23).

The outbox of a drive is the index of its rows that hold changes. Any node may move any change at any time. If two do so
at once, the subscriber gets the change twice.
"""

from collections import defaultdict
from collections.abc import Mapping, Sequence
from contextlib import suppress
from functools import partial

import msgspec
import trio

from cluster.base.clock import Ballot
from cluster.base.errors import StaleBucketError
from cluster.base.ids import BucketId, RowKey
from cluster.base.meters import CounterMeter
from cluster.base.supervision import run_for_each
from cluster.feed.model import ObjectChange, address_change
from cluster.feed.queues import ChangeQueue
from cluster.layout.partitions import KeySpace
from cluster.metadata.fan_out import group_by_drives
from cluster.metadata.register_client import RegisterClient, RegisterRef
from cluster.register.anti_entropy import RowAt
from cluster.register.changes import DropChanges
from cluster.register.eras import ANY_EPOCH
from cluster.register.keys import bucket_of, end_of_prefix, object_key, owner_row
from cluster.register.messages import Scan, ScanRow, Skip, ignore_reply
from cluster.register.records import PendingChange

OUTBOX_PAGE_ROWS = 256
_AT_ONCE = 32  # reads of rows, or appends to queues
_DROPS_AT_ONCE = 512  # rows
_FLUSH_POLLS = 10
_FLUSH_POLL_SECONDS = 0.1
_QUEUED = CounterMeter(
    "feed_queued_changes_total",
    "The changes of objects that this node has added to the queues of their subscribers.",
)


class ChosenChanges(msgspec.Struct, frozen=True, gc=False):
    """The changes of a row that are not known to be queued, and the ballot of the chosen state that holds them."""

    ballot: Ballot
    changes: Sequence[PendingChange]


async def queue_changes(registers: RegisterClient, rows: Mapping[RowKey, ChosenChanges]) -> None:
    """Appends changes to their queues, and then tells the drives to drop them. Raises ClusterError."""
    queues: defaultdict[str, list[ObjectChange]] = defaultdict(list)
    for row, chosen in rows.items():
        bucket_id = bucket_of(row)
        key = object_key(owner_row(row))
        for change in chosen.changes:
            for subscriber, label in change.recipients:
                queues[subscriber].append(address_change(change, bucket_id, key, label))

    async def append(subscriber: str) -> None:
        await ChangeQueue(registers, subscriber).append(queues[subscriber])
        _QUEUED.add(len(queues[subscriber]))

    await run_for_each(list(queues), append, _AT_ONCE)
    queued_rows = [RowAt(row, chosen.ballot) for row, chosen in rows.items()]
    for start in range(0, len(queued_rows), _DROPS_AT_ONCE):
        batch = queued_rows[start : start + _DROPS_AT_ONCE]
        for drives, held in group_by_drives(registers, batch):
            drop = DropChanges(rows=held)
            for drive in drives:
                drive.submit(drop, ignore_reply)


async def read_changes(
    registers: RegisterClient, rows: Sequence[RowKey]
) -> dict[RowKey, ChosenChanges]:
    """Reads the chosen states of rows, except those of deleted buckets. Raises ClusterError.

    One drive's copy is not enough. Its state may never be chosen (I22), or its changes may have been queued long ago.
    """
    chosen: dict[RowKey, ChosenChanges] = {}

    async def read(row: RowKey) -> None:
        with suppress(StaleBucketError):
            reading = await registers.read(RegisterRef(row, ANY_EPOCH))
            chosen[row] = ChosenChanges(reading.ballot, reading.state.changes)

    await run_for_each(rows, read, _AT_ONCE)
    return chosen


async def scan_outboxes(
    registers: RegisterClient, start: RowKey, stop: RowKey | None
) -> tuple[list[ScanRow], RowKey | None]:
    """Returns a page of the rows with changes from each drive of a read quorum, and where to continue, if anywhere.

    Each change that was chosen before the call is either in its queues or in one of these copies. Raises QuorumError.
    """
    try:
        query = await registers.query_key_space(
            KeySpace.OBJECTS, partial(_scan_request, start, stop), usual_seconds=0
        )
    except StaleBucketError:
        # `start` is in a deleted bucket. Its changes were queued before that, so the scan skips to the next bucket.
        following = end_of_prefix(bucket_of(start))
        if following is None or (stop is not None and following >= stop):
            return [], None
        return [], RowKey(following)
    pages = query.pages.values()
    # The pages are complete together only up to the row at which the shortest of them ends.
    end = min((page.next for page in pages if page.next is not None), default=None)
    copies = [copy for page in pages for copy in page.rows if end is None or copy.row < end]
    return copies, end


def _scan_request(start: RowKey, stop: RowKey | None, epoch: int, _: float) -> Scan:
    return Scan(
        start=start,
        stop=stop,
        limit=OUTBOX_PAGE_ROWS,
        epoch=epoch,
        bucket_epoch=ANY_EPOCH,
        skip=Skip.NO_CHANGES,
        key_space=KeySpace.OBJECTS,
    )


async def flush_bucket(registers: RegisterClient, bucket: BucketId) -> None:
    """Queues all changes of a fenced bucket, before its rows are dropped. Raises ClusterError.

    It first gives the leaders a moment to do so, which avoids duplicates.
    """
    end = end_of_prefix(bucket)
    start = RowKey(bucket)
    stop = None if end is None else RowKey(end)
    for _ in range(_FLUSH_POLLS):
        copies, following = await scan_outboxes(registers, start, stop)
        if not copies and following is None:
            return
        await trio.sleep(_FLUSH_POLL_SECONDS)
    cursor: RowKey | None = start
    while cursor is not None:
        copies, cursor = await scan_outboxes(registers, cursor, stop)
        rows = sorted({copy.row for copy in copies})
        await queue_changes(registers, await read_changes(registers, rows))

"""Measures what subscribers have not processed yet, without reading their queues through (I24)."""

from cluster.base.ids import RowKey
from cluster.feed.model import FeedBacklog, QueueBacklog
from cluster.feed.outboxes import read_changes, scan_outboxes
from cluster.feed.queues import first_segments
from cluster.metadata.register_client import RegisterClient
from cluster.metadata.usage import read_usage
from cluster.register.keys import AFTER_SYSTEM, bucket_of, segment_oldest_ms, segment_subscriber
from cluster.register.records import PendingChange, decode_state


async def read_backlog_of(registers: RegisterClient, prefix: str) -> FeedBacklog:
    """Returns the backlogs of the subscribers whose names start with `prefix`. Raises ClusterError."""
    as_of_ms = registers.wall_ms()
    backlogs = dict[str, QueueBacklog]()

    def add(subscriber: str, changes: int, oldest_ms: int) -> None:
        if subscriber.startswith(prefix):
            known = backlogs.get(subscriber, QueueBacklog())
            if known.oldest_ms is not None:
                oldest_ms = min(oldest_ms, known.oldest_ms)
            backlogs[subscriber] = QueueBacklog(known.changes + changes, oldest_ms)

    # Changes move from the outboxes to the queues, so in this order none can slip through.
    cursor: RowKey | None = AFTER_SYSTEM
    while cursor is not None:
        changes, cursor = await _read_outboxes(registers, cursor)
        for change in changes:
            for subscriber, _ in change.recipients:
                add(subscriber, 1, change.time_ms)
    rows = await first_segments(registers)
    rows = [row for row in rows if segment_subscriber(row).startswith(prefix)]
    usage = await read_usage(registers, map(bucket_of, rows))
    for row, counts in zip(rows, usage, strict=True):
        # The size of a segment is its number of changes, so `counts.bytes` is the length of the queue.
        add(segment_subscriber(row), max(counts.bytes, 1), segment_oldest_ms(row))
    return FeedBacklog(as_of_ms, backlogs)


async def _read_outboxes(
    registers: RegisterClient, start: RowKey
) -> tuple[set[PendingChange], RowKey | None]:
    """Returns the distinct changes in one page of the drives' outboxes, and the row at which to continue, if any.

    A copy without a ballot is corrupt on its drive, so that row is read from a quorum instead.
    """
    copies, following = await scan_outboxes(registers, start, None)
    encoded = {copy.encoded for copy in copies if copy.ballot is not None}
    changes = {change for state in encoded for change in decode_state(state).changes}
    corrupt = sorted({copy.row for copy in copies if copy.ballot is None})
    for chosen in (await read_changes(registers, corrupt)).values():
        changes.update(chosen.changes)
    return changes, following

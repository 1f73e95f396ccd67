"""Estimates the space that the queues take on each drive, without reading them through.

The drives' totals count the changes and the segments of a queue. The size of a change is taken from samples.
"""

import msgspec

from cluster.base.ids import RowKey
from cluster.feed.queues import ChangeQueue, first_segments
from cluster.metadata.register_client import RegisterClient
from cluster.metadata.usage import read_usage
from cluster.register.counts import Counts
from cluster.register.keys import bucket_of, segment_oldest_ms, segment_subscriber

SEGMENT_BYTES = 400  # for the row of a segment, without its changes
_SAMPLED_SEGMENTS = 16  # at each point
_SAMPLE_POINTS = (0.0, 0.33, 0.67, 0.95)  # between the queue's oldest change and the present


class QueueSize(msgspec.Struct, frozen=True):
    """What a queue holds. `oldest_ms` is the wall-clock time of its oldest change."""

    changes: int
    bytes: int
    oldest_ms: int

    def __add__(self, other: QueueSize) -> QueueSize:
        oldest_ms = min(self.oldest_ms, other.oldest_ms)
        return QueueSize(self.changes + other.changes, self.bytes + other.bytes, oldest_ms)


async def measure_queues(registers: RegisterClient) -> dict[str, QueueSize]:
    """Returns the size of each queue that is not empty, in at most five rounds each. Raises ClusterError."""
    rows = await first_segments(registers)
    usage = await read_usage(registers, map(bucket_of, rows))
    return {
        segment_subscriber(row): await _measure(registers, row, counts)
        for row, counts in zip(rows, usage, strict=True)
        if counts.versions
    }


async def _measure(registers: RegisterClient, first: RowKey, counts: Counts) -> QueueSize:
    """Estimates the size of the queue that begins with the segment `first`, from samples of its segments.

    In the drives' totals for a queue, `versions` is the number of segments, and `bytes` the number of changes.
    """
    queue = ChangeQueue(registers, segment_subscriber(first))
    oldest_ms = segment_oldest_ms(first)
    segments = counts.versions
    changes = counts.bytes
    # The first sample covers a short queue completely.
    points = _SAMPLE_POINTS if segments > _SAMPLED_SEGMENTS else _SAMPLE_POINTS[:1]
    sampled_changes = 0
    sampled_bytes = 0
    for point in points:
        since_ms = oldest_ms + int(point * max(0, registers.wall_ms() - oldest_ms))
        for segment in await queue.list_segments(since_ms, _SAMPLED_SEGMENTS):
            assert segment.body is not None
            sampled_changes += segment.size
            sampled_bytes += segment.body.size
    change_bytes = changes * sampled_bytes // max(sampled_changes, 1)
    return QueueSize(changes, change_bytes + segments * SEGMENT_BYTES, oldest_ms)

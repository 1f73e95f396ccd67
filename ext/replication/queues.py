"""The two queues that each destination of a bucket has in the change feed (docs/formats/replication.md).

The first gets the writes to the bucket. The second gets the keys that a scan finds, so that existing objects delay no
new ones. A scan is itself an entry of that queue, which lists one page and is then replaced by an entry for the next.
It therefore survives crashes, and never runs far ahead of the transfers.
"""

from collections.abc import Collection, Iterable, Sequence

import msgspec
from msgspec.structs import replace

from cluster.feed.model import FeedBacklog, ObjectChange
from cluster.node.coordinator import Coordinator
from cluster.objects.model import Bucket
from cluster.register.changes import Resubscribe, Subscription
from cluster.register.records import ChangeKind
from s3.buckets.replication import QUEUE_PREFIX, Replication, scan_queue, write_queue
from s3.objects.causes import CauseName
from s3.protocol.names import find_shared_start

# The causes of the entries in the second queue.
SCAN = "scan"
SCANNED_KEY = "scanned-key"

CLIENT_UPDATES = (
    CauseName.PUT_TAGS,
    CauseName.DELETE_TAGS,
    CauseName.RETENTION,
    CauseName.LEGAL_HOLD,
)


class ReplicationScan(msgspec.Struct, frozen=True, array_like=True):
    """The details of an entry in the queue of scans. See KeyRequest. `start` is the first key that is left to list."""

    is_resync: bool = False
    with_replicas: bool = False
    start: bytes = b""
    since_ms: int = 0


decode_scan = msgspec.msgpack.Decoder(ReplicationScan).decode


def lag_seconds(backlog: FeedBacklog, queue: str) -> float:
    """Returns for how long the oldest entry in either queue of a destination has been waiting."""
    oldest_ms = min(backlog.high_water_ms(queue), backlog.high_water_ms(scan_queue(queue)))
    return (backlog.as_of_ms - oldest_ms) / 1000


def common_prefix(replication: Replication, destination: str) -> bytes:
    """Returns the beginning of all keys that the rules can send to a destination."""
    rules = (rule for rule in replication.rules if rule.enabled and rule.bucket == destination)
    return find_shared_start([rule.prefix or "" for rule in rules]).encode()


def subscribe_to_writes(bucket: Bucket, replication: Replication) -> Resubscribe:
    """Returns the subscriptions of a configuration. They leave out the changes that record the state of a replica."""
    subscriptions = []
    for destination in replication.destinations:
        name = write_queue(bucket, replication, destination)
        prefix = common_prefix(replication, destination)
        causes = (*CLIENT_UPDATES, CauseName.REPLICA)
        subscriptions += [
            Subscription(name, kinds=(ChangeKind.CREATED, ChangeKind.MARKER), prefix=prefix),
            Subscription(name, kinds=(ChangeKind.UPDATED,), causes=causes, prefix=prefix),
        ]
    return Resubscribe(QUEUE_PREFIX, tuple(subscriptions))


async def request_scan(
    core: Coordinator, bucket: Bucket, queue: str, scan: ReplicationScan
) -> None:
    """Enqueues a scan in the place of those of its kind that have not begun. Raises ClusterError.

    So an outage leaves only one of each kind, however often it is requested.
    """
    is_enqueued = False

    async def merge(_: str, entries: Sequence[ObjectChange]) -> Collection[ObjectChange]:
        nonlocal scan, is_enqueued
        waiting = {entry: decode_scan(entry.details) for entry in entries if entry.cause == SCAN}
        merged = {entry: other for entry, other in waiting.items() if _kind(other) == _kind(scan)}
        if merged:
            earliest_ms = min(other.since_ms for other in merged.values())
            scan = replace(scan, since_ms=min(scan.since_ms, earliest_ms))
            await enqueue_scan(core, bucket, queue, scan)
            is_enqueued = True
        return [entry for entry in entries if entry not in merged]

    await core.feed.drain(queue, merge)
    if not is_enqueued:
        await enqueue_scan(core, bucket, queue, scan)


def _kind(scan: ReplicationScan) -> ReplicationScan:
    """Returns a value that is equal for scans that can be merged. Of `since_ms`, only its presence counts."""
    return replace(scan, since_ms=min(scan.since_ms, 1))


async def enqueue_scan(
    core: Coordinator,
    bucket: Bucket,
    queue: str,
    scan: ReplicationScan,
    keys: Iterable[bytes] | None = None,
) -> None:
    """Adds a scan to a queue, or with `keys`, those keys that it has found. Raises ClusterError.

    The entries of a scan that stands for overflowed writes are as old as those writes.
    """
    cause = SCANNED_KEY
    if keys is None:
        cause = SCAN
        keys = [b""]
    changes = [
        ObjectChange(
            bucket=bucket.name,
            bucket_id=bucket.bucket_id,
            key=key,
            sequencer=core.clock.tick().pack(),
            time_ms=scan.since_ms or core.runtime.wall_ms(),
            kind=ChangeKind.UPDATED,
            cause=cause,
            details=msgspec.msgpack.encode(scan),
        )
        for key in keys
    ]
    await core.feed.enqueue(queue, changes)

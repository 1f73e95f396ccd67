"""Replaces the writes that overflow a destination's queue by a scan that finds their versions again (ADR 45)."""

from collections.abc import Sequence
from contextlib import suppress
from functools import partial

from cluster.base.clock import Ballot
from cluster.base.errors import NotFoundError
from cluster.feed.limit import QueueOwner
from cluster.feed.model import ObjectChange
from cluster.node.coordinator import Coordinator
from cluster.objects.model import Bucket
from ext.replication.queues import ReplicationScan, request_scan
from s3.buckets.replication import QUEUE_PREFIX, REPLICATION, SCAN_SUFFIX, scan_queue, write_queue

_ADVICE = "storectl replication status"


def replication_queue_owners(core: Coordinator) -> dict[str, QueueOwner]:
    """Returns the owners of both kinds of queue. One of scans never overflows, because a scan waits for its keys."""

    async def describe(queues: Sequence[str]) -> dict[str, str]:
        names = dict[str, str]()
        async for bucket in core.store.iterate_buckets():
            for queue, destination in _destinations_of(bucket).items():
                names[queue] = f"the replication of {bucket.name} to {destination}"
                names[scan_queue(queue)] = f"the scan for {names[queue]}"
        return {queue: names[queue] for queue in queues if queue in names}

    return {
        "replicated writes": QueueOwner(
            owns=lambda name: name.startswith(QUEUE_PREFIX) and not name.endswith(SCAN_SUFFIX),
            describe=describe,
            advice=_ADVICE,
            on_overflow=partial(_replace_by_scan, core),
            is_lossless=True,
        ),
        "replication scans": QueueOwner(
            owns=lambda name: name.startswith(QUEUE_PREFIX) and name.endswith(SCAN_SUFFIX),
            describe=describe,
            advice=_ADVICE,
        ),
    }


def _destinations_of(bucket: Bucket) -> dict[str, str]:
    """Returns the destinations of a bucket as operators name them, by their queues of writes."""
    replication = REPLICATION.of(bucket)
    if replication is None:
        return {}
    return {
        write_queue(bucket, replication, destination): f"{replication.remote}/{destination}"
        for destination in replication.destinations
    }


async def _replace_by_scan(core: Coordinator, queue: str, changes: Sequence[ObjectChange]) -> None:
    with suppress(NotFoundError):  # the bucket was deleted
        bucket = await core.store.get_bucket(changes[0].bucket)
        if queue in _destinations_of(bucket):
            since_ms = min(Ballot.unpack(change.sequencer).hlc for change in changes)
            await request_scan(core, bucket, scan_queue(queue), ReplicationScan(since_ms=since_ms))

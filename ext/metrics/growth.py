"""Records the size of the store and of its buckets for each day, in system documents (docs/formats/growth.md).

One node measures every hour, and replaces the point of the current day. If two nodes do so during a partition, they
write nearly the same values. Outside the scrub window, only a change of the objects is worth waking the disks. The used
space is not, since it changes with these very writes.
"""

from contextlib import suppress
from functools import partial

import trio
from msgspec.structs import asdict, replace

from cluster.admin.api.traffic import GetGrowth, GrowthPoint
from cluster.admin.growth import DAY_MS, DailySize, SizeHistory, growth_document, measure_drives
from cluster.admin.service import AdminContext
from cluster.base.errors import ClusterError
from cluster.node.running import Node
from ext.metrics.usage import BucketCounts, count_buckets

_FIRST_SECONDS = 60.0
_PERIOD_SECONDS = 3600.0
_MAX_BUCKETS = 1000  # that have a history


async def keep_recording_growth(node: Node) -> None:
    """Records the sizes every hour, while that falls to this node and its clock is trusted. Runs until cancelled."""
    delay = _FIRST_SECONDS
    while True:
        await trio.sleep(delay)
        delay = _FIRST_SECONDS
        if node.waits is None and node.is_assigned(0) and not node.core.clock_verdict().doubt:
            delay = _PERIOD_SECONDS
            with suppress(ClusterError):  # the next hour makes up for it
                await record_growth(node)


async def record_growth(node: Node) -> None:
    """Stores today's sizes, and removes the histories of deleted buckets. Raises ClusterError."""
    store = growth_document(node)
    # The list is read first, so that a new bucket is not taken for a deleted one.
    recorded = await store.read()
    usage = await count_buckets(node)
    sizes = {bytes(bucket.bucket_id): counts for bucket, counts in usage}
    deleted = [bucket_id for bucket_id in recorded.buckets if bucket_id not in sizes]
    for bucket_id in deleted:
        await growth_document(node, bucket_id).remove()
    today = await _measure_store(node, usage)
    may_sleep = node.core.background.switch.closed_seconds(today.time_ms) > 0
    if may_sleep and not deleted and recorded.ends_with(today):
        return

    def change(history: SizeHistory) -> SizeHistory:
        kept = [bucket_id for bucket_id in history.buckets if bucket_id not in deleted]
        buckets = tuple(dict.fromkeys([*kept, *sizes]))[:_MAX_BUCKETS]
        return replace(history.with_day(today), buckets=buckets)

    # A bucket is listed before it gets a document, so that no document is left behind after a crash.
    updated = await store.update(change)
    for bucket_id in updated.buckets:
        if (counts := sizes.get(bucket_id)) is not None:
            size = DailySize(today.time_ms, counts.objects, counts.bytes)
            await growth_document(node, bucket_id).update(partial(SizeHistory.with_day, new=size))


async def get_growth(context: AdminContext, request: GetGrowth) -> list[GrowthPoint]:
    """See GetGrowth. The point of today is measured now."""
    node = context.node
    if request.bucket:
        bucket = await node.store.get_bucket(request.bucket)
        (counts,) = await node.store.usage([bucket])
        document = growth_document(node, bucket.bucket_id)
        today = DailySize(node.core.runtime.wall_ms(), counts.objects, counts.bytes)
    else:
        document = growth_document(node)
        today = await _measure_store(node, await count_buckets(node))
    last = today.time_ms // DAY_MS
    return [
        GrowthPoint(**asdict(day))
        for day in (await document.read()).with_day(today).days
        if last - request.days < day.time_ms // DAY_MS <= last
    ]


async def _measure_store(node: Node, usage: BucketCounts) -> DailySize:
    space = measure_drives(node.layout, await node.core.drive_statuses())
    used_bytes, capacity_bytes = space or (None, None)
    return DailySize(
        time_ms=node.core.runtime.wall_ms(),
        objects=sum(counts.objects for _, counts in usage),
        bytes=sum(counts.bytes for _, counts in usage),
        used_bytes=used_bytes,
        capacity_bytes=capacity_bytes,
    )

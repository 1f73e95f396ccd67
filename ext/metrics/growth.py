"""Records the size of the store and of its buckets for each day, in system documents (docs/formats/growth.md).

One node measures every hour, and replaces the point of the current day. If two nodes do so during a partition, they
write nearly the same values. Outside the scrub window, only a change of the objects is worth waking the disks. The used
space is not, since it changes with these very writes.
"""

from contextlib import suppress
from functools import partial

import msgspec
import trio
from msgspec.structs import asdict, replace

from cluster.admin.api.traffic import MAX_GROWTH_DAYS, GetGrowth, GrowthPoint
from cluster.admin.service import AdminContext
from cluster.base.errors import ClusterError
from cluster.drives.shared_space import divide_shared_space
from cluster.metadata.document import Document
from cluster.node.running import Node
from ext.metrics.usage import BucketCounts, count_buckets

_DOCUMENT = b"growth"
_HEADER = b"SCGR\x01"
_DAY_MS = 86_400_000
_FIRST_SECONDS = 60.0
_PERIOD_SECONDS = 3600.0
_MAX_BUCKETS = 1000  # that have a history


class DailySize(msgspec.Struct, frozen=True, array_like=True):
    """The stored form of a GrowthPoint."""

    time_ms: int
    objects: int
    bytes: int
    used_bytes: int | None = None
    capacity_bytes: int | None = None


class SizeHistory(msgspec.Struct, frozen=True, array_like=True):
    """The document of the store or of one bucket."""

    days: tuple[DailySize, ...] = ()  # the oldest first
    buckets: tuple[bytes, ...] = ()  # in the store's document: the ids of those that may have one

    def ends_with(self, new: DailySize) -> bool:
        """Returns whether the last measurement has as many objects and bytes as this one."""
        if not self.days:
            return False
        last = self.days[-1]
        return last.objects == new.objects and last.bytes == new.bytes

    def with_day(self, new: DailySize) -> SizeHistory:
        """Returns the history with this measurement in place of an earlier one of the same day.

        Old days are dropped by their number and not by their date, so that a wrong clock cannot erase the history.
        """
        days = {size.time_ms // _DAY_MS: size for size in self.days}
        old = days.get(new.time_ms // _DAY_MS)
        if old is not None and new.capacity_bytes is None:
            new = replace(new, used_bytes=old.used_bytes, capacity_bytes=old.capacity_bytes)
        if old is not None and replace(old, time_ms=new.time_ms) == new:
            return self  # saves a write
        days[new.time_ms // _DAY_MS] = new
        return replace(self, days=tuple(days[day] for day in sorted(days)[-MAX_GROWTH_DAYS:]))


_decoder = msgspec.msgpack.Decoder(SizeHistory)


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
    store = _document(node)
    # The list is read first, so that a new bucket is not taken for a deleted one.
    recorded = await store.read()
    usage = await count_buckets(node)
    sizes = {bytes(bucket.bucket_id): counts for bucket, counts in usage}
    deleted = [bucket_id for bucket_id in recorded.buckets if bucket_id not in sizes]
    for bucket_id in deleted:
        await _document(node, bucket_id).remove()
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
            await _document(node, bucket_id).update(partial(SizeHistory.with_day, new=size))


async def get_growth(context: AdminContext, request: GetGrowth) -> list[GrowthPoint]:
    """See GetGrowth. The point of today is measured now."""
    node = context.node
    if request.bucket:
        bucket = await node.store.get_bucket(request.bucket)
        (counts,) = await node.store.usage([bucket])
        document = _document(node, bucket.bucket_id)
        today = DailySize(node.core.runtime.wall_ms(), counts.objects, counts.bytes)
    else:
        document = _document(node)
        today = await _measure_store(node, await count_buckets(node))
    last = today.time_ms // _DAY_MS
    return [
        GrowthPoint(**asdict(day))
        for day in (await document.read()).with_day(today).days
        if last - request.days < day.time_ms // _DAY_MS <= last
    ]


def _document(node: Node, bucket_id: bytes = b"") -> Document[SizeHistory]:
    name = b"%b/%b" % (_DOCUMENT, bucket_id.hex().encode()) if bucket_id else _DOCUMENT
    return Document(node.registers, name, _decoder, SizeHistory(), _HEADER)


async def _measure_store(node: Node, usage: BucketCounts) -> DailySize:
    """The space on the drives is unknown while one of them does not answer, because the sum would show a dip."""
    placed = {ref.drive for ref in node.layout.holders}
    statuses = [status for status in await node.core.drive_statuses() if status.drive in placed]
    spaces = [status.usage for status in divide_shared_space(statuses)]
    known = [space for space in spaces if space is not None]
    is_known = len(known) == len(spaces)
    return DailySize(
        time_ms=node.core.runtime.wall_ms(),
        objects=sum(counts.objects for _, counts in usage),
        bytes=sum(counts.bytes for _, counts in usage),
        used_bytes=sum(space.total - space.free for space in known) if is_known else None,
        capacity_bytes=sum(space.total for space in known) if is_known else None,
    )

"""Describes the queues of the change feed that take space or have overflowed, for the status of the cluster."""

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress

import trio

from cluster.admin.api.status import QueueInfo, QueueReport
from cluster.base.errors import ClusterError
from cluster.drives.drive import DriveStatus
from cluster.feed.limit import Overflow, QueueOwner, overflow_counts
from cluster.feed.sizes import QueueSize, measure_queues
from cluster.node.core import Core

_MEASURE_SECONDS = 3.0
_MOST_LISTED = 20
# A queue is a backlog if it has this size or this age. Smaller ones come and go in a healthy store.
_BACKLOG_BYTES = 1 << 20
_BACKLOG_MS = 60_000
_STALE_SECONDS = 900.0  # a backlog of this age gets a warning
_OVERFLOW_SHOWN_MS = 7 * 86_400_000


async def describe_queues(core: Core, drives: Sequence[DriveStatus]) -> QueueReport | None:
    """Returns the report, or None if there is no quorum, or if it cannot be made within three seconds."""
    if not core.describe_lost_quorum():
        with trio.move_on_after(_MEASURE_SECONDS), suppress(ClusterError):
            return await _describe(core, drives)
    return None


async def _describe(core: Core, drives: Sequence[DriveStatus]) -> QueueReport:
    """Measures the queues, and lists those that are large, old or have overflowed lately, the worst first."""
    limit = core.feed.limit(drives)
    now_ms = core.runtime.wall_ms()
    sizes = await measure_queues(core.registers)
    overflows = {
        name: overflow
        for name, overflow in (await overflow_counts(core.registers).read()).items()
        if now_ms < overflow.last_ms + _OVERFLOW_SHOWN_MS
    }
    backlogs = {
        name: size
        for name, size in sizes.items()
        if size.bytes >= _BACKLOG_BYTES
        or now_ms >= size.oldest_ms + _BACKLOG_MS
        or name in overflows
    }
    listed = await _list_queues(core, backlogs, overflows, now_ms)
    listed.sort(key=lambda queue: (not queue.dropped, -queue.bytes, queue.name))
    total = sum(size.bytes for size in sizes.values())
    return QueueReport(
        bytes=total,
        limit_ratio=total / max(limit, 1),
        backlogs=listed[:_MOST_LISTED],
        unlisted=len(listed[_MOST_LISTED:]),
    )


async def _list_queues(
    core: Core, sizes: Mapping[str, QueueSize], overflows: Mapping[str, Overflow], now_ms: int
) -> list[QueueInfo]:
    """Describes the queue of each subscriber that appears in `sizes` or `overflows`.

    The owner of a queue is the extension that has subscribed. It supplies the name that operators know.
    """
    by_owner = defaultdict[QueueOwner | None, list[str]](list)
    for subscriber in {**sizes, **overflows}:
        by_owner[core.feed.find_owner(subscriber)].append(subscriber)
    listed = []
    for owner, subscribers in by_owner.items():
        display_names = {} if owner is None else await owner.describe(subscribers)
        for subscriber in subscribers:
            size = sizes.get(subscriber)
            overflow = overflows.get(subscriber, Overflow())
            dropped = 0 if owner is not None and owner.is_lossless else overflow.changes
            has_loss_to_report = dropped and subscriber in display_names
            if size is None and not has_loss_to_report:
                continue
            listed.append(
                QueueInfo(
                    name=display_names.get(subscriber, subscriber),
                    changes=size.changes if size else 0,
                    bytes=size.bytes if size else 0,
                    oldest_seconds=max(0, now_ms - size.oldest_ms) / 1000 if size else 0,
                    dropped=dropped,
                    advice=owner.advice if owner else "",
                )
            )
    return listed


def list_queue_warnings(report: QueueReport, *, is_space_short: bool) -> Iterator[str]:
    """Yields a warning for each backlog that is old, takes scarce space, or has lost changes. Pure."""
    is_near_limit = report.limit_ratio >= 0.5
    for queue in report.backlogs:
        advice = f": see `{queue.advice}`" if queue.advice else ""
        is_large = queue.bytes * _MOST_LISTED > report.bytes
        has_overflowed = bool(queue.dropped and queue.changes)  # it may be far below the limit now
        is_in_the_way = is_large and (is_near_limit or is_space_short)
        if queue.oldest_seconds > _STALE_SECONDS or has_overflowed or is_in_the_way:
            size = f"{max(queue.bytes / (1 << 20), 0.1):,.1f} MiB"
            yield f"the backlog of {queue.name} takes about {size} (changes: {queue.changes:,}){advice}"
        if queue.dropped:
            yield (
                f"{queue.dropped:,} changes for {queue.name} were dropped at the limit of the queues, and will "
                "never be delivered"
            )
    if is_near_limit and report.backlogs:
        yield (
            f"the queues are at {report.limit_ratio:.0%} of the limit that feed.max_queue_ratio and feed.max_queue_mib "
            "set. At the limit, the oldest notifications are dropped, and replication catches up by a scan"
        )

"""Merges the tags, the retention and the legal hold that two clusters have for one version (docs/formats/imports.md).

Each of the three is a last-writer-wins register (Shapiro et al., "Conflict-free replicated data types", 2011). Its
states are totally ordered, and a merge takes the greater one, so the order and the number of merges do not matter.
"""

from msgspec.structs import replace

from s3.objects.imports import ChangeTimes
from s3.objects.lock import COMPLIANCE, Lock
from s3.objects.metadata import ObjectMeta


def date_changes(old: ObjectMeta, new: ObjectMeta, now: float) -> ObjectMeta:
    """Returns the attributes that a client has set, dated later than those that they replace."""
    now_ms = int(now * 1000)
    times = old.changed
    if new.tags != old.tags:
        times = replace(times, tags_ms=max(now_ms, times.tags_ms + 1))
    if (new.lock.mode, new.lock.until_ms) != (old.lock.mode, old.lock.until_ms):
        times = replace(times, retention_ms=max(now_ms, _retention_rank(old)[0] + 1))
    if new.lock.hold != old.lock.hold:
        times = replace(times, hold_ms=max(now_ms, times.hold_ms + 1))
    return replace(new, changed=times)


def merge_changes(own: ObjectMeta, sent: ObjectMeta, now: float) -> ObjectMeta:
    """Returns the attributes `own` with those tags, retention and legal hold of `sent` that are later."""
    tags = max(own, sent, key=lambda meta: (meta.changed.tags_ms, sorted(meta.tags.items())))
    hold = max(own, sent, key=lambda meta: (meta.changed.hold_ms, meta.lock.hold))
    # Whatever time a sender claims, only a longer COMPLIANCE retention replaces one that is running.
    retention = max(own, sent, key=lambda meta: (_is_binding(meta, now), _retention_rank(meta)))
    return replace(
        own,
        tags=tags.tags,
        lock=Lock(retention.lock.mode, retention.lock.until_ms, hold.lock.hold),
        changed=ChangeTimes(
            tags.changed.tags_ms, retention.changed.retention_ms, hold.changed.hold_ms
        ),
    )


def _is_binding(meta: ObjectMeta, now: float) -> bool:
    return meta.lock.mode == COMPLIANCE and meta.lock.is_retained(now)


def _retention_rank(meta: ObjectMeta) -> tuple[int, int, str, int]:
    """Returns the sort key of a retention. One in COMPLIANCE mode counts as set at its end, when it can be replaced."""
    lock = meta.lock
    changed_ms = meta.changed.retention_ms
    rank_ms = lock.until_ms if lock.mode == COMPLIANCE else changed_ms
    return rank_ms, lock.until_ms, lock.mode, changed_ms

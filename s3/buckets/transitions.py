"""Decides to which tier the lifecycle rules of a bucket move each version, and when. Pure.

Source: "Transitioning objects using Amazon S3 Lifecycle", S3 User Guide.
"""

from collections.abc import Iterator, Sequence

import msgspec

from s3.buckets.lifecycle import LifecycleRule, StoredVersion, Transition, due_at

DEFAULT_MINIMUM = "all_storage_classes_128K"
MINIMUMS = frozenset({DEFAULT_MINIMUM, "varies_by_storage_class"})
_MINIMUM_BYTES = 128 * 1024
# AWS moves objects only towards the end of this list. Other names have no order.
_WARMEST_FIRST = (
    "STANDARD_IA",
    "INTELLIGENT_TIERING",
    "ONEZONE_IA",
    "GLACIER_IR",
    "GLACIER",
    "DEEP_ARCHIVE",
)


class TransitionRules(msgspec.Struct, frozen=True):
    """The lifecycle rules of a bucket, its default minimum object size for transitions, and the length of a day."""

    rules: Sequence[LifecycleRule]
    minimum: str
    day_seconds: float

    @property
    def are_active(self) -> bool:
        """Whether an enabled rule has a transition."""
        return bool(self.prefixes)

    @property
    def prefixes(self) -> list[str]:
        """The prefixes of the enabled rules that have a transition."""
        return [rule.prefix for rule in self.rules if rule.enabled and rule.storage_classes]

    def find_tier(
        self, key: str, versions: Sequence[StoredVersion], index: int, present: str, now: float
    ) -> str | None:
        """Returns the tier to which a version is due to move, or None.

        Of the transitions that are due, the one that became due last applies.

        Args:
            key: The object key.
            versions: Its versions, newest first.
            index: Selects one of them.
            present: The tier that has its data, or "".
            now: Seconds since 1970.
        """
        due = [
            (when, _coldness(tier), tier)
            for when, tier in self._list_transitions(key, versions, index)
            if when <= now and not _is_warmer(tier, present)
        ]
        tier = max(due)[-1] if due else present
        return None if tier == present else tier

    def _list_transitions(
        self, key: str, versions: Sequence[StoredVersion], index: int
    ) -> Iterator[tuple[float, str]]:
        version = versions[index]
        if version.is_marker:
            return
        is_small = self.minimum == DEFAULT_MINIMUM and version.size < _MINIMUM_BYTES
        since = versions[max(index - 1, 0)].modified  # a noncurrent version ages from its successor
        for rule in self.rules:
            filters_size = rule.above is not None or rule.below is not None
            applies = rule.enabled and rule.is_about(key, version.size, version.tags)
            if not applies or (is_small and not filters_size):
                continue
            if index == 0:
                steps = rule.transitions
            else:
                steps = tuple(step for step in rule.old_transitions if index > step.old_kept)
            for step in steps:
                yield self._due_at(step, since), step.storage_class

    def _due_at(self, step: Transition, since: float) -> float:
        if step.date is not None:
            return step.date
        return due_at(since, step.days, self.day_seconds) if step.days else since


def _is_warmer(tier: str, other: str) -> bool:
    """Returns False unless both are names of AWS, because other tiers have no order."""
    return 0 < _coldness(tier) < _coldness(other)


def _coldness(tier: str) -> int:
    return _WARMEST_FIRST.index(tier) + 1 if tier in _WARMEST_FIRST else 0

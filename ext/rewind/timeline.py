"""Finds the version that a key had at an earlier time, and decides whether it can be trusted, without I/O."""

from collections.abc import Callable, Sequence

import attrs

from cluster.base.clock import MAX_SKEW_MS
from cluster.objects.model import Bucket, Version, Versioning
from ext.rewind.changes import object_of
from ext.rewind.dates import utc_text
from s3.buckets.history import Horizon, history_of
from s3.buckets.settings import settings_of
from s3.objects.metadata import decode

DELETED_BY_ID = "a version that may have been current at that time was deleted by its id"


@attrs.frozen(kw_only=True)
class PointInTime:
    """The time to which a bucket is rewound, with what is needed to place its versions before or after it.

    Attributes:
        to_ms: That time, in milliseconds since 1970. A version of the same millisecond counts as before it.
        now_ms: The present time.
        horizons: Those of the bucket's lifecycle rules that are later than `to_ms`.
        date_of_hybrid: Translates a time of the hybrid clock to a date.
    """

    bucket: Bucket
    to_ms: int
    now_ms: int
    horizons: Sequence[Horizon]
    date_of_hybrid: Callable[[int], int]

    @property
    def precedes_bucket(self) -> bool:
        """Whether the bucket was created later, so that only a history from another store can reach that far back."""
        return self.to_ms < self.bucket.created_ms

    def date_of(self, version: Version) -> int:
        """Returns since when clients could see a version. One from another store was not here before its arrival."""
        has_arrived = version.is_imported and not version.is_imported_in_place
        if has_arrived and not self.precedes_bucket:
            return self.date_of_hybrid(version.version_ballot.hlc)
        return version.mtime_ms


@attrs.define
class KeyTimeline:
    """What matters of the versions of one key. It takes them newest first, and its size does not grow with them."""

    point: PointInTime
    key: bytes
    head: Version
    earlier: Version | None = None  # the version or delete marker that was current at that time
    deleted_order: bytes = b""  # see DeletedVersions; empty if the key is not among them
    _later_count: int = 0
    _has_later_null: bool = False
    _has_future_date: bool = False

    def add(self, version: Version) -> None:
        """Takes the next older version, beginning with `head`. Those that follow `earlier` are not needed."""
        if self.earlier is not None:
            return
        date_ms = self.point.date_of(version)
        if date_ms <= self.point.to_ms:
            self.earlier = version
            return
        self._later_count += 1
        self._has_later_null |= version.version_id is None
        self._has_future_date |= date_ms > self.point.now_ms + MAX_SKEW_MS

    @property
    def has_later_tags(self) -> bool:
        """Whether the tags of the wanted version were replaced after that time. Tags have no versions of their own."""
        wanted = object_of(self.earlier)
        return wanted is not None and decode(wanted.attributes).changed.tags_ms > self.point.to_ms

    def find_doubt(self) -> str:
        """Returns why `earlier` may not be what the key had at that time, or "" if nothing suggests that."""
        point = self.point
        earlier = self.earlier
        is_local = earlier is not None and not earlier.is_imported
        misdated_ms = earlier.misdated_ms if earlier is not None and is_local else 0
        if self._has_future_date or point.to_ms < misdated_ms <= point.now_ms:
            return "a wrong clock has dated some of its versions"
        if self.deleted_order > (b"" if earlier is None else earlier.order):
            return DELETED_BY_ID
        if self._has_later_null:
            return "it was written without versioning since, which may have replaced its version of that time"
        if earlier is None and point.precedes_bucket:
            return (
                "the bucket did not exist here at that time, and no version of the key is that old"
            )
        if any(map(self._may_have_expired, point.horizons)):
            return "a lifecycle rule may have removed its version of that time"
        return ""

    def _may_have_expired(self, horizon: Horizon) -> bool:
        if self._later_count <= horizon.kept or not self.key.startswith(horizon.prefix.encode()):
            return False
        return self.earlier is None or horizon.is_selective


def explain_impossible(point: PointInTime, prefix: str) -> str:
    """Returns why the keys with this prefix cannot be rewound at all, or "" if they can."""
    bucket = point.bucket
    if bucket.versioning is Versioning.UNVERSIONED:
        return (
            f"bucket {bucket.name} has no versioning, so it has kept nothing of its earlier states. Rewind it to a "
            "snapshot, if it has one"
        )
    if bucket.versioning is Versioning.SUSPENDED:
        return (
            f"the versioning of bucket {bucket.name} is suspended, so a rewind would replace objects for good. Enable "
            "it first"
        )
    if point.to_ms > point.now_ms:
        return f"{utc_text(point.to_ms)} is in the future: it is {utc_text(point.now_ms)} now"
    versioned_ms = history_of(settings_of(bucket)).versioned_ms
    # A migration enables versioning as it creates the bucket, which says nothing about the versions that it brings.
    is_from_creation = 0 <= versioned_ms - bucket.created_ms <= MAX_SKEW_MS
    if point.to_ms < versioned_ms and not (point.precedes_bucket and is_from_creation):
        return f"bucket {bucket.name} has kept versions only since {utc_text(versioned_ms)}. Choose a later time"
    # A rule that spares some versions of each key leaves evidence, so it is judged key by key.
    in_the_way = [
        horizon
        for horizon in point.horizons
        if not horizon.kept and is_overlapping(horizon.prefix, prefix)
    ]
    if not in_the_way:
        return ""
    last = max(in_the_way, key=lambda horizon: horizon.time_ms)
    rule = f"the lifecycle rule {last.rule_id!r}" if last.rule_id else "a former lifecycle rule"
    advice = "Choose a later time"
    if len(last.prefix) > len(prefix):
        advice += f", or a prefix that does not include {last.prefix!r}"
    return f"{rule} may have removed versions that were current before {utc_text(last.time_ms)}. {advice}"


def is_overlapping(prefix: str, other: str) -> bool:
    """Returns whether a key can begin with both prefixes."""
    return prefix.startswith(other) or other.startswith(prefix)

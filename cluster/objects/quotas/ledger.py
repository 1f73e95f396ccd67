"""The ledger of an account: its quota, its users' quotas, and the usage of each counted bucket.

The ledger is a system document, to which every process adds what it has written. This module performs no I/O.
"""

from collections.abc import Mapping

import msgspec

from cluster.base.errors import QuotaExceededError
from cluster.base.ids import BucketId
from cluster.objects.model import Quota
from cluster.objects.quotas.usage import Usage


class BucketCount(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """The ledger entry of a bucket. `moved` is the sum of the absolute values of all changes to `usage`."""

    usage: Usage = Usage()
    moved: Usage = Usage()
    is_complete: bool = False  # whether objects that predate the quota have been counted
    creator: str = ""  # the user who created the bucket, or "" for the account itself


class Ledger(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """The quotas and the usage of an account."""

    quota: Quota = Quota()
    buckets: dict[BucketId, BucketCount] = {}
    users: dict[str, Quota] = {}  # each applies to the buckets that the user has created

    def total(self) -> Usage:
        """Returns the usage of all buckets."""
        return sum((entry.usage for entry in self.buckets.values()), Usage())

    def total_of(self, creator: str) -> Usage:
        """Returns the usage of the buckets that a user has created."""
        own = (entry.usage for entry in self.buckets.values() if entry.creator == creator)
        return sum(own, Usage())

    def is_complete(self, creator: str | None = None) -> bool:
        """Returns whether all buckets, or all buckets of `creator`, have been counted completely."""
        entries = self.buckets.values()
        return all(e.is_complete for e in entries if creator in {None, e.creator})

    def counts_for(self, creator: str) -> bool:
        """Returns whether a bucket of this creator counts towards the quota of the account or of that user."""
        return bool(self.quota) or creator in self.users

    def with_user_quota(self, name: str, quota: Quota) -> "Ledger":
        """Returns the ledger with a user's quota replaced. An unlimited quota removes the user's entry."""
        users = {other: has for other, has in self.users.items() if other != name}
        return msgspec.structs.replace(self, users=users | ({name: quota} if quota else {}))

    def with_changes(self, changes: Mapping[BucketId, Usage]) -> "Ledger":
        """Returns the ledger with usage changes added. Changes to buckets that are no longer counted are ignored."""
        buckets = dict(self.buckets)
        for bucket, change in changes.items():
            entry = buckets.get(bucket)
            if entry is not None:
                usage, moved = entry.usage + change, entry.moved + abs(change)
                buckets[bucket] = msgspec.structs.replace(entry, usage=usage, moved=moved)
        return msgspec.structs.replace(self, buckets=buckets)

    def with_bucket(self, bucket: BucketId, *, is_new: bool, creator: str = "") -> "Ledger":
        """Returns the ledger with an entry for a bucket. `is_new` means that the bucket is still empty."""
        entry = BucketCount(is_complete=is_new, creator=creator)
        return msgspec.structs.replace(self, buckets={bucket: entry} | self.buckets)

    def without(self, bucket: BucketId) -> "Ledger":
        """Returns the ledger without a bucket."""
        others = {name: entry for name, entry in self.buckets.items() if name != bucket}
        return msgspec.structs.replace(self, buckets=others)

    def with_count(
        self, bucket: BucketId, found: Usage, before: BucketCount, *, is_last: bool = True
    ) -> "Ledger":
        """Returns the ledger after a scan of a bucket has `found` this usage. `before` is the entry at its start.

        The scan may or may not have seen concurrent writes, so the entry is only corrected as far as these cannot
        explain the difference. The first count of a bucket assumes that it saw none of them. If there were any, the
        entry stays incomplete, unless no further scan follows (`is_last`).
        """
        entry = self.buckets.get(bucket, BucketCount())
        known = entry.usage if entry.is_complete else found + (entry.usage - before.usage)
        unsure = entry.moved - before.moved
        usage = Usage(
            _clamp(known.bytes, found.bytes, unsure.bytes),
            _clamp(known.objects, found.objects, unsure.objects),
        )
        is_complete = entry.is_complete or is_last or not unsure
        counted = msgspec.structs.replace(entry, usage=usage, is_complete=is_complete)
        return msgspec.structs.replace(self, buckets={**self.buckets, bucket: counted})


def _clamp(value: int, middle: int, distance: int) -> int:
    return max(middle - distance, min(value, middle + distance))


def check_quota(kind: str, name: str, quota: Quota, used: Usage, added: Usage) -> None:
    """Raises QuotaExceededError if `added` would exceed the quota. A write that adds nothing is never refused."""
    size = used.bytes + added.bytes
    if quota.bytes and added.bytes > 0 and size > quota.bytes:
        raise QuotaExceededError(
            f"{kind} {name} may hold {quota.bytes} bytes: it would hold {size}"
        )
    if quota.objects and added.objects > 0 and used.objects + added.objects > quota.objects:
        raise QuotaExceededError(f"{kind} {name} may hold {quota.objects} objects, and is full")

"""Counts the bytes and versions in buckets with a quota. Pure.

The ledger of an account has an entry for each of its buckets that is counted, and the quotas of the account and of its
users. It is a document of the system set, to which every node adds what it has written.
"""

from collections.abc import Mapping

import msgspec

from cluster.base.errors import QuotaExceededError
from cluster.base.ids import BucketId
from cluster.objects.model import Quota


class Usage(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """Stored bytes and versions, or a change of them. Parts of open uploads are bytes, delete markers nothing."""

    bytes: int = 0
    objects: int = 0

    def __add__(self, other: "Usage") -> "Usage":
        return Usage(self.bytes + other.bytes, self.objects + other.objects)

    def __sub__(self, other: "Usage") -> "Usage":
        return Usage(self.bytes - other.bytes, self.objects - other.objects)

    def __bool__(self) -> bool:
        return bool(self.bytes or self.objects)

    def size(self) -> "Usage":
        """Returns the change without its sign."""
        return Usage(abs(self.bytes), abs(self.objects))


NO_USAGE = Usage()


class BucketCount(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """The usage of a bucket. `moved` adds up all changes since it is counted, without their signs."""

    usage: Usage = Usage()
    moved: Usage = Usage()
    is_complete: bool = False  # the objects that were there before have been counted, too
    creator: str = ""  # the user who has created the bucket; "": the account itself


class Ledger(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """The usage of an account."""

    quota: Quota = Quota()
    buckets: dict[BucketId, BucketCount] = {}
    users: dict[
        str, Quota
    ] = {}  # of the users that have one, for the buckets that they have created

    def total(self) -> Usage:
        """Adds up all buckets."""
        return sum((entry.usage for entry in self.buckets.values()), Usage())

    def total_of(self, creator: str) -> Usage:
        """Adds up the buckets that a user has created."""
        own = (entry.usage for entry in self.buckets.values() if entry.creator == creator)
        return sum(own, Usage())

    def is_complete(self, creator: str | None = None) -> bool:
        """Whether all buckets have been counted whole. `creator`: those of that user."""
        entries = self.buckets.values()
        return all(e.is_complete for e in entries if creator in {None, e.creator})

    def counts_for(self, creator: str) -> bool:
        """Whether a bucket of this creator counts for a quota that is not its own."""
        return bool(self.quota) or creator in self.users

    def with_user_quota(self, name: str, quota: Quota) -> "Ledger":
        """Returns the ledger with the quota of a user."""
        users = {other: has for other, has in self.users.items() if other != name}
        return msgspec.structs.replace(self, users=users | ({name: quota} if quota else {}))

    def with_changes(self, changes: Mapping[BucketId, Usage]) -> "Ledger":
        """Returns the ledger with changes of some buckets; those of buckets that it lacks were too late."""
        buckets = dict(self.buckets)
        for bucket, change in changes.items():
            entry = buckets.get(bucket)
            if entry is not None:
                usage, moved = entry.usage + change, entry.moved + change.size()
                buckets[bucket] = msgspec.structs.replace(entry, usage=usage, moved=moved)
        return msgspec.structs.replace(self, buckets=buckets)

    def with_bucket(self, bucket: BucketId, *, is_new: bool, creator: str = "") -> "Ledger":
        """Returns the ledger with an entry for a bucket. `is_new`: it holds nothing yet."""
        entry = BucketCount(is_complete=is_new, creator=creator)
        return msgspec.structs.replace(self, buckets={bucket: entry} | self.buckets)

    def without(self, bucket: BucketId) -> "Ledger":
        """Returns the ledger without a bucket."""
        others = {name: entry for name, entry in self.buckets.items() if name != bucket}
        return msgspec.structs.replace(self, buckets=others)

    def with_count(self, bucket: BucketId, found: Usage, before: BucketCount) -> "Ledger":
        """Returns the ledger after a walk over a bucket has found so much. `before`: the entry when the walk began.

        The walk may have found what was written meanwhile, or not. So an entry is only moved as far as that cannot
        explain it. The first walk is taken not to have found it.
        """
        entry = self.buckets.get(bucket, BucketCount())
        known = entry.usage if entry.is_complete else found + (entry.usage - before.usage)
        unsure = entry.moved - before.moved
        usage = Usage(
            _clamp(known.bytes, found.bytes, unsure.bytes),
            _clamp(known.objects, found.objects, unsure.objects),
        )
        counted = msgspec.structs.replace(entry, usage=usage, is_complete=True)
        return msgspec.structs.replace(self, buckets={**self.buckets, bucket: counted})


def _clamp(value: int, middle: int, distance: int) -> int:
    return max(middle - distance, min(value, middle + distance))


def check_quota(kind: str, name: str, quota: Quota, used: Usage, added: Usage) -> None:
    """Raises QuotaExceededError where a quota does not allow more. What adds nothing is never refused."""
    size = used.bytes + added.bytes
    if quota.bytes and added.bytes > 0 and size > quota.bytes:
        raise QuotaExceededError(
            f"{kind} {name} may hold {quota.bytes} bytes: it would hold {size}"
        )
    if quota.objects and added.objects > 0 and used.objects + added.objects > quota.objects:
        raise QuotaExceededError(f"{kind} {name} may hold {quota.objects} objects, and is full")

"""The ledger of an account: its quota, its users' quotas, and the buckets that count towards them.

The ledger is a system document. This module performs no I/O.
"""

from collections.abc import Iterable

import msgspec

from cluster.base.errors import QuotaExceededError
from cluster.base.ids import BucketId
from cluster.base.sizes import format_bytes
from cluster.objects.model import BucketSummary, Quota
from cluster.objects.quotas.usage import Usage


class LedgerEntry(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The facts about a bucket that are needed to read its usage. They never change."""

    creator: str  # the user who created the bucket, or "" for the account itself
    reserved: tuple[int, ...]  # always (0,)


class Ledger(msgspec.Struct, frozen=True, array_like=True):
    """The quotas of an account, and its buckets to which any quota applies."""

    quota: Quota = Quota()
    buckets: dict[BucketId, LedgerEntry] = {}
    users: dict[str, Quota] = {}  # each applies to the buckets that the user has created

    def list_buckets(self, creator: str | None = None) -> list[BucketId]:
        """Returns all buckets, or those that `creator` has created."""
        return [
            bucket
            for bucket, entry in self.buckets.items()
            if creator is None or creator == entry.creator
        ]

    def counts_for(self, creator: str) -> bool:
        """Returns whether a bucket of this creator counts towards the quota of the account or of that user."""
        return bool(self.quota) or creator in self.users

    def agrees_with(self, bucket: BucketSummary) -> bool:
        """Returns whether the record of a bucket and this ledger are consistent with the quotas that apply to it.

        A bucket is counted if its `quota` is not None, even if that sets no limit. It must be counted and listed here
        if it has a limit of its own, or if its account or its creator has one. Otherwise it must not be counted.
        """
        if bucket.quota or self.counts_for(bucket.creator):
            return bucket.quota is not None and bucket.bucket_id in self.buckets
        return bucket.quota is None

    def with_user_quota(self, name: str, quota: Quota) -> Ledger:
        """Returns the ledger with a user's quota replaced. An unlimited quota removes the user's entry."""
        users = dict(self.users)
        users.pop(name, None)
        if quota:
            users[name] = quota
        return msgspec.structs.replace(self, users=users)

    def with_buckets(self, buckets: Iterable[BucketSummary]) -> Ledger:
        """Returns the ledger with entries for these buckets."""
        added = {bucket.bucket_id: LedgerEntry(bucket.creator, reserved=(0,)) for bucket in buckets}
        return msgspec.structs.replace(self, buckets=self.buckets | added)

    def without(self, buckets: Iterable[BucketSummary]) -> Ledger:
        """Returns the ledger without these buckets."""
        gone = {bucket.bucket_id for bucket in buckets}
        others = {name: entry for name, entry in self.buckets.items() if name not in gone}
        return msgspec.structs.replace(self, buckets=others)


def check_quota(kind: str, name: str, quota: Quota, used: Usage, added: Usage) -> None:
    """Raises QuotaExceededError if `added` would exceed the quota. A write that adds nothing is never refused.

    `kind` and `name` describe the holder of the quota in the message. A limit of 0 means that there is none.
    """
    size = used.bytes + added.bytes
    if quota.bytes and added.bytes > 0 and size > quota.bytes:
        # `added` may be only one part or chunk of a large object, so the message cannot tell the resulting size.
        raise QuotaExceededError(
            f"{kind} {name} may hold {format_bytes(quota.bytes)}, and this write would exceed that. Old versions and "
            "unfinished uploads count, too"
        )
    if quota.objects and added.objects > 0 and used.objects + added.objects > quota.objects:
        raise QuotaExceededError(f"{kind} {name} may hold {quota.objects} objects, and is full")

"""Limits the garbage of buckets with a quota, so that overwriting or deleting does not multiply the quota.

The drives know neither quotas nor their holders. Their node reads these whenever a drive has new garbage.
"""

from collections.abc import Collection, Hashable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import NamedTuple

import attrs
import trio

from cluster.base.errors import ClusterError
from cluster.base.ids import BucketId
from cluster.drives.drive import DriveError
from cluster.engine.garbage_limits import GarbageLimit, LimitedCollector
from cluster.engine.hosted_drive import HostedDrive
from cluster.healing.due_checks import CHECKS_TIMEOUT_SECONDS
from cluster.layout.document import Layout
from cluster.layout.partitions import Code
from cluster.objects.context import StoreContext
from cluster.objects.model import Bucket
from cluster.objects.quotas.ledger import Ledger, QuotaHolder
from cluster.objects.sharing.spaces import find_spaces
from cluster.register.shared import SpacePart

_KEPT_SHARE = 0.5  # of a quota is kept as garbage for the whole grace period
# After reading the quotas, the node pauses for this multiple of the time that it took, and at least this long.
_PAUSE_FACTOR = 20
_PAUSE_SECONDS = 1.0


class HeldQuota(NamedTuple):
    """A limit in bytes, and what identifies the bucket, user or account that has it."""

    holder: Hashable
    size: int


@attrs.frozen
class BucketQuotas:
    """The smallest quota that applies to each bucket."""

    _by_bucket: Mapping[BucketId, HeldQuota | None]
    _of_deleted: HeldQuota | None  # for any other bucket, which must have been deleted

    def find(self, bucket: BucketId) -> HeldQuota | None:
        """Returns the quota of a bucket that was created before the quotas were read, or None if it has none."""
        return self._by_bucket.get(bucket, self._of_deleted)


def assign_quotas(buckets: Sequence[Bucket], ledgers: Mapping[str, Ledger]) -> BucketQuotas:
    """Returns the quotas of all buckets, given the ledgers by account.

    Nothing says whose a deleted bucket was, so all of them share the smallest quota of any user or account. Shared
    bodies get the quota to which their space belongs.
    """
    by_bucket: dict[BucketId, HeldQuota | None] = {}
    for bucket in buckets:
        quotas = _find_quotas(bucket, ledgers.get(bucket.owner, Ledger()))
        by_bucket[bucket.bucket_id] = min(quotas.values(), key=_size_of, default=None)
        for holder, space in find_spaces(bucket).items():
            by_bucket[SpacePart.BODIES.bucket(space)] = quotas.get(holder)
    sizes = [
        quota.bytes
        for ledger in ledgers.values()
        for quota in (ledger.quota, *ledger.users.values())
        if quota.bytes
    ]
    return BucketQuotas(by_bucket, HeldQuota("deleted", min(sizes)) if sizes else None)


def _find_quotas(bucket: Bucket, ledger: Ledger) -> dict[QuotaHolder, HeldQuota]:
    """Returns the byte quotas that apply to a bucket: its own, that of its creator and that of its account, if set."""
    identities = {
        QuotaHolder.ACCOUNT: (bucket.owner, None),
        QuotaHolder.USER: (bucket.owner, bucket.creator),
        QuotaHolder.BUCKET: bucket.bucket_id,
    }
    limits = ledger.find_byte_limits(bucket)
    return {holder: HeldQuota(identities[holder], size) for holder, size in limits.items()}


def _size_of(quota: HeldQuota) -> int:
    return quota.size


def limit_for_drive(quota: HeldQuota, code: Code, drives: int) -> GarbageLimit:
    """Returns how much garbage one of so many `drives` may keep for a quota, in bytes of its shards.

    The garbage that waits for its grace period is limited to `_KEPT_SHARE` of the quota, divided among all drives. The
    garbage that is still being read may take the whole quota. All of it may be in one partition, so that limit is
    divided only by k.
    """
    shard_bytes = quota.size // code.k
    share = _KEPT_SHARE * code.n / max(drives, code.n)
    return GarbageLimit(quota.holder, int(shard_bytes * share), shard_bytes)


class QuotaLimits:
    """Applies the quotas to the garbage on the drives of one node."""

    def __init__(self, context: StoreContext) -> None:
        self._context = context
        self._paused_until = 0.0
        self._has_removed = False
        self.has_waiting = False  # the last search has found garbage to which limits may apply

    async def apply(self, drives: Collection[HostedDrive]) -> bool:
        """Removes the garbage that exceeds a limit, and returns whether there was any.

        Reading all quotas is expensive. So for a while after it, this does nothing, and repeats its last result.
        """
        if trio.current_time() < self._paused_until:
            return self._has_removed
        self._has_removed = False
        waiting = await _find_waiting(drives)
        self.has_waiting = bool(waiting)
        if waiting:
            # Without a quorum, the garbage keeps its grace period until the next call.
            with suppress(ClusterError):
                await self._apply(waiting)
        return self._has_removed

    async def _apply(self, collectors: Collection[LimitedCollector]) -> None:
        """Reads the quotas, and has each drive's collector remove the garbage beyond them. Raises ClusterError."""
        context = self._context
        begun = trio.current_time()
        ledgers = await context.quotas.read_all()
        has_quotas = any(ledger != Ledger() for ledger in ledgers.values())
        quotas = assign_quotas(await context.buckets.list(), ledgers) if has_quotas else None
        ended = trio.current_time()
        self._paused_until = ended + max(_PAUSE_SECONDS, _PAUSE_FACTOR * (ended - begun))
        layout = context.layout()

        async def apply_to(collector: LimitedCollector) -> None:
            with suppress(DriveError), trio.move_on_after(CHECKS_TIMEOUT_SECONDS):
                if quotas is None:
                    collector.pass_over_new(begun)
                elif await collector.limit_new(begun, partial(_find_limit, quotas, layout)):
                    self._has_removed = True

        async with trio.open_nursery() as nursery:
            for collector in collectors:
                nursery.start_soon(apply_to, collector)


def _find_limit(quotas: BucketQuotas, layout: Layout, bucket: BucketId) -> GarbageLimit | None:
    """Returns how much of a bucket's garbage one drive may keep, or None if the bucket has no quota."""
    quota = quotas.find(bucket)
    if quota is None:
        return None
    return limit_for_drive(quota, layout.code, len(layout.holders))


async def _find_waiting(drives: Collection[HostedDrive]) -> list[LimitedCollector]:
    """Returns the collectors that have new garbage, or garbage that waits for its readers."""
    collectors = [drive.garbage for drive in drives if drive.garbage is not None]
    waiting = []
    for collector in collectors:
        with suppress(DriveError), trio.move_on_after(CHECKS_TIMEOUT_SECONDS):
            if await collector.needs_limits():
                waiting.append(collector)
    return waiting

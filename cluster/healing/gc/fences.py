"""Copies fences that a drive missed, and drops fences of deleted buckets that have left no data.

The coordinator that deletes a bucket tells the drives once. If it dies first, no drive may know that the bucket is
gone. But the fence of the bucket is there, and no bucket record has its id: so `mark_deleted_buckets` finds it, and the
drives can drop the bucket's rows and shards.

`drop_fences` removes the fences of buckets of which no drive of the set has data left. Otherwise their number would
grow with every deletion. First every drive must refuse coordinators that looked the bucket up earlier (register.eras),
and every ballot that may have been promised for one of its rows. None is above the ceilings that the drives had when
all of them knew the bucket to be dead, since they promise nothing for a dead bucket.
"""

from collections.abc import Collection, Sequence

import msgspec

from cluster.base.clock import floor_at
from cluster.base.ids import BucketId
from cluster.drives.drive import Drive
from cluster.healing.row_repair import Copier
from cluster.healing.settings import is_settled, span_of
from cluster.layout.document import Layout
from cluster.objects.buckets.records import begin_era
from cluster.register.anti_entropy import BucketFence, DropFences, RaiseFloor, Sync, SyncPage
from cluster.register.eras import EVERY_BUCKET, pack_bucket_epoch
from cluster.register.messages import Done, Fence, Request

_BUCKETS_AT_A_TIME = 10_000  # that one message may name


async def copy_fences(copier: Copier, drive: Drive, peers: Sequence[Drive]) -> int:
    """Gives a drive the fences that its peers have and it lacks. Returns how many."""
    mine, *theirs = await read_fences(copier, (drive, *peers))
    if mine is None:
        return 0
    known = {fence[:3] for fence in mine}
    known_to_peers = {fence[:3] for fences in theirs for fence in fences or ()}
    return await _fence(copier, drive, [BucketFence(*fence) for fence in known_to_peers - known])


async def fences_of_live_buckets(copier: Copier, drive: Drive) -> list[BucketFence]:
    """Lists the fences of buckets that the drive does not know to be deleted."""
    (fences,) = await read_fences(copier, (drive,))
    return [f for f in fences or () if not f.dead and f.bucket != EVERY_BUCKET]


async def mark_deleted_buckets(
    copier: Copier, drive: Drive, fences: Sequence[BucketFence], recorded: Collection[BucketId]
) -> int:
    """Tells a drive which of the fenced buckets are deleted. Returns how many.

    `recorded`: the buckets that have a record. These must be read after `fences`.
    """
    gone = [fence for fence in fences if fence.bucket not in recorded]
    return await _fence(copier, drive, [fence._replace(dead=True) for fence in gone])


class VanishedBuckets(msgspec.Struct, frozen=True):
    """Deleted buckets without data on any drive of a set, and the highest ceiling of these drives at that time."""

    buckets: frozenset[BucketId] = frozenset()
    ceiling_ms: int = 0


async def find_vanished_buckets(copier: Copier, layout: Layout) -> VanishedBuckets:
    """Finds deleted buckets without data. All drives of the set must answer: an absent one may bring rows back."""
    members = copier.table.members_of(copier.set_id)
    if layout.epoch != members.epoch or not is_settled(layout, copier.set_id):
        return VanishedBuckets()
    pages = [page for page in await _pages_of(copier, members.drives) if page is not None]
    if len(pages) < len(members.drives):
        return VanishedBuckets()
    swept = [frozenset(f.bucket for f in page.fences if f.is_swept) for page in pages]
    return VanishedBuckets(frozenset.intersection(*swept), max(page.ceiling_ms for page in pages))


async def drop_fences(copier: Copier, vanished: VanishedBuckets) -> bool:
    """Drops the fences of these buckets on all drives of the set. Raises ClusterError.

    False: some drives still have them, which is harmless.
    """
    era = await begin_era(copier.table)
    epoch, drives = copier.epoch, copier.table.members_of(copier.set_id).drives
    steps: tuple[Request, ...] = (
        Fence(bucket=EVERY_BUCKET, bucket_epoch=pack_bucket_epoch(era, 0)),
        RaiseFloor(floor=floor_at(vanished.ceiling_ms), epoch=epoch),
        DropFences(buckets=sorted(vanished.buckets)[:_BUCKETS_AT_A_TIME], era=era, epoch=epoch),
    )
    for step in steps:
        replies = await copier.ask_each([(drive, step) for drive in drives])
        if not all(isinstance(reply, Done) for reply in replies):
            return False
    return True


async def read_fences(
    copier: Copier, drives: Sequence[Drive]
) -> list[Sequence[BucketFence] | None]:
    """Reads the fences of each drive; None in place of a drive that does not answer."""
    pages = await _pages_of(copier, drives)
    return [None if page is None else page.fences for page in pages]


async def _pages_of(copier: Copier, drives: Sequence[Drive]) -> list[SyncPage | None]:
    start, stop = span_of(copier.set_id)
    request = Sync(start=start, stop=stop, limit=1, max_bytes=1, epoch=copier.epoch, fences=True)
    pages = await copier.ask_each([(drive, request) for drive in drives])
    return [page if isinstance(page, SyncPage) else None for page in pages]


async def _fence(copier: Copier, drive: Drive, fences: Collection[BucketFence]) -> int:
    fenced = 0
    for bucket, epoch, dead, _ in sorted(fences):
        reply = await copier.ask(drive, Fence(bucket=bucket, bucket_epoch=epoch, dead=dead))
        fenced += isinstance(reply, Done)
    return fenced

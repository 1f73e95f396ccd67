"""Copies fences to drives that missed them, and drops the fences of deleted buckets that have no data left.

A *fence* makes a drive refuse the requests of coordinators that have read an older epoch of a bucket's record. A *dead*
fence says that the bucket is deleted.

The coordinator that deletes a bucket notifies the drives only once. If it dies before that, no drive may know that the
bucket is gone. The bucket then has a fence, but neither a record nor a version. `find_deleted_buckets` detects this, so
that the drives can drop the bucket's tombstones and open uploads. A missing record alone is not enough, because a disk
or a forced recovery can lose one (I7).

`drop_fences` removes a bucket's fences once no drive has any of its data. Otherwise fences would accumulate with every
deletion. Before that, every drive must refuse coordinators that looked the bucket up earlier (see
cluster.register.eras), and every ballot that may have been promised for one of the bucket's rows. Drives promise
nothing for a dead bucket, so no such ballot exceeds the ceilings that they had when all of them knew it was dead.
"""

from collections.abc import Collection, Sequence

import msgspec

from cluster.base.clock import floor_at
from cluster.base.errors import CorruptRowError, StaleBucketError
from cluster.base.ids import BucketId
from cluster.drives.drive import Drive
from cluster.healing.row_repair import Copier
from cluster.healing.settings import is_settled
from cluster.layout.document import Layout
from cluster.layout.partitions import DriveRef
from cluster.metadata.register_client import RegisterClient
from cluster.objects.buckets.deletion import is_bucket_empty
from cluster.objects.buckets.records import begin_era, recorded_buckets
from cluster.register.anti_entropy import BucketFence, DropFences, RaiseFloor, Sync, SyncPage
from cluster.register.eras import EVERY_BUCKET, pack_bucket_epoch
from cluster.register.keys import AFTER_SYSTEM
from cluster.register.messages import Done, Fence, Request

_BUCKETS_AT_A_TIME = 10_000  # the limit for one message


async def copy_fences(copier: Copier, drive: Drive, peers: Sequence[Drive]) -> int:
    """Copies to a drive the fences that only its peers have, and returns their number."""
    of_drive, *of_peers = await read_fences(copier, (drive, *peers))
    if of_drive is None:
        return 0
    # Whether a bucket is swept differs from drive to drive, and is not copied.
    known = {fence._replace(is_swept=False) for fence in of_drive}
    known_to_peers = {
        fence._replace(is_swept=False) for fences in of_peers for fence in fences or ()
    }
    return await _set_fences(copier, drive, known_to_peers - known)


async def fences_of_live_buckets(copier: Copier, drive: Drive) -> list[BucketFence]:
    """Lists the fences of buckets that the drive does not know to be deleted."""
    (fences,) = await read_fences(copier, (drive,))
    return [fence for fence in fences or () if not fence.dead and fence.bucket != EVERY_BUCKET]


async def find_deleted_buckets(registers: RegisterClient, fenced: set[BucketId]) -> set[BucketId]:
    """Returns those of the fenced buckets that have no record and are empty. Raises QuorumError."""
    if not fenced:
        return set()
    unrecorded = fenced - await recorded_buckets(registers)
    deleted: set[BucketId] = set()
    for bucket in sorted(unrecorded):
        if await _was_emptied(registers, bucket):
            deleted.add(bucket)
    return deleted


async def _was_emptied(registers: RegisterClient, bucket: BucketId) -> bool:
    """Returns whether a bucket without a record is proved to have no versions. Raises QuorumError."""
    try:
        return await is_bucket_empty(registers, bucket)
    except StaleBucketError:  # the coordinator of the deletion has reached another drive
        return True
    except CorruptRowError:
        return False


async def mark_deleted_buckets(
    copier: Copier, drive: Drive, fences: Sequence[BucketFence], deleted: Collection[BucketId]
) -> None:
    """Marks those of a drive's fences as dead that belong to the deleted buckets."""
    dead = [fence._replace(dead=True) for fence in fences if fence.bucket in deleted]
    await _set_fences(copier, drive, dead)


class VanishedBuckets(msgspec.Struct, frozen=True):
    """Deleted buckets without data on any drive of a group.

    `ceiling_ms` is a hybrid time above all ballots that these drives had promised when that was found.
    """

    buckets: frozenset[BucketId] = frozenset()
    ceiling_ms: int = 0


def group_drives(layout: Layout) -> list[list[DriveRef]]:
    """Returns the groups of drives that must drop a fence together, because they copy fences from each other.

    A fence belongs to a drive, whatever its partitions, so a group consists of all partitions that share drives.
    """
    groups: list[dict[DriveRef, None]] = []  # ordered sets
    for partition in layout.partitions:
        refs = dict.fromkeys(position.ref for position in partition.positions)
        overlapping = [group for group in groups if not group.keys().isdisjoint(refs)]
        if not overlapping:
            groups.append(refs)
            continue
        merged, *absorbed = overlapping
        for group in absorbed:
            merged |= group
        merged |= refs
        groups = [group for group in groups if all(group is not other for other in absorbed)]
    return [list(group) for group in groups]


async def find_vanished_buckets(
    copier: Copier, layout: Layout, drives: Sequence[Drive]
) -> VanishedBuckets:
    """Returns the deleted buckets of which no drive of a group has any rows left.

    It returns none unless all drives respond, because an absent one could bring rows back.
    """
    partitions = {
        partition.id for drive in drives for partition, _ in layout.positions_of(drive.drive_id)
    }
    if layout.epoch != copier.epoch:
        return VanishedBuckets()
    if not all(is_settled(layout, partition) for partition in partitions):
        return VanishedBuckets()  # a drive that is copying rows may yet get some of these buckets
    pages = [page for page in await _read_fence_pages(copier, drives) if page is not None]
    if len(pages) < len(drives):
        return VanishedBuckets()
    swept = [frozenset(fence.bucket for fence in page.fences if fence.is_swept) for page in pages]
    return VanishedBuckets(frozenset.intersection(*swept), max(page.ceiling_ms for page in pages))


async def drop_fences(copier: Copier, drives: Sequence[Drive], vanished: VanishedBuckets) -> bool:
    """Drops the fences of these buckets from all drives of a group. Raises ClusterError.

    Two things take their place first, each on all drives. A fence on every bucket refuses the coordinators that have
    looked up a bucket in an earlier era, and a raised floor refuses the ballots that were promised for the buckets'
    rows. Returns False if some drives still have the fences, which is harmless.
    """
    era = await begin_era(copier.registers)
    epoch = copier.epoch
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
    """Returns the fences of each drive, or None for a drive that does not respond."""
    pages = await _read_fence_pages(copier, drives)
    return [None if page is None else page.fences for page in pages]


async def _read_fence_pages(copier: Copier, drives: Sequence[Drive]) -> list[SyncPage | None]:
    """Asks each drive for an empty range of rows, whose page carries its fences and its ceiling. None is no reply."""
    request = Sync(
        start=AFTER_SYSTEM,
        stop=AFTER_SYSTEM,
        limit=1,
        max_bytes=1,
        epoch=copier.epoch,
        fences=True,
        is_survey=True,
    )
    pages = await copier.ask_each([(drive, request) for drive in drives])
    return [page if isinstance(page, SyncPage) else None for page in pages]


async def _set_fences(copier: Copier, drive: Drive, fences: Collection[BucketFence]) -> int:
    """Sets these fences on a drive one after another, and returns how many it has confirmed."""
    fenced = 0
    for bucket, epoch, dead, _ in sorted(fences):
        reply = await copier.ask(drive, Fence(bucket=bucket, bucket_epoch=epoch, dead=dead))
        if isinstance(reply, Done):
            fenced += 1
    return fenced

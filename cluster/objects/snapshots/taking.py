"""Takes and removes snapshots, and frees their space."""

from collections.abc import Collection
from datetime import UTC, datetime

from msgspec.structs import replace

from cluster.base.errors import ConfigError
from cluster.layout.levels import FIFTH_LEVEL
from cluster.metadata.usage import read_usage
from cluster.objects.context import StoreContext
from cluster.objects.model import Bucket, BucketSummary, Snapshot, Snapshots
from cluster.objects.snapshots.changes import (
    as_pruned,
    check_snapshot_name,
    with_snapshot,
    without_snapshots,
)
from cluster.objects.snapshots.pruning import Pause, prune_bucket


class NoSnapshotError(ConfigError):
    """A snapshot of this bucket cannot be taken until the operator has changed something."""


def require_snapshot_level(context: StoreContext) -> None:
    """Raises NoSnapshotError while a node of an earlier version may still join the cluster."""
    if context.layout().feature_level < FIFTH_LEVEL:
        raise NoSnapshotError(
            f"snapshots need feature level {FIFTH_LEVEL}: install this version on all nodes, and run "
            "`storectl cluster upgrade`"
        )


def name_by_time(prefix: str, time_ms: int) -> str:
    """Returns a name for a snapshot that nobody has named."""
    return f"{prefix}{datetime.fromtimestamp(time_ms // 1000, UTC):%Y-%m-%dT%H:%M:%SZ}"


async def take_snapshot(
    context: StoreContext, bucket: BucketSummary, wanted: Snapshot, *, may_rename: bool
) -> tuple[Bucket, Snapshot]:
    """Takes a snapshot like `wanted`, whose generation is ignored. Returns it, and the bucket that has it.

    Raises:
        NoSnapshotError: The store or the bucket cannot have snapshots now.
        ConfigError: The name is invalid, or the bucket has too many snapshots.
        ExistsError: The name is taken, and `may_rename` is false.
        UnavailableError: The snapshot may or may not exist.
    """
    check_snapshot_name(wanted.name)
    await check_store(context, bucket)

    def add(old: Snapshots, generation: int) -> Snapshots:
        return with_snapshot(old, replace(wanted, generation=generation), may_rename=may_rename)

    changed = await context.buckets.change_snapshots(bucket, add)
    assert changed.snapshots is not None
    snapshot = changed.snapshots.taken[-1]
    try:
        await _require_no_tiered(context, bucket)  # a transition may have ended meanwhile
    except NoSnapshotError:
        await remove_snapshots(context, bucket, [snapshot])
        raise
    return changed, snapshot


async def check_store(context: StoreContext, bucket: BucketSummary) -> None:
    """Raises NoSnapshotError if the store cannot keep a snapshot of a bucket now, or UnavailableError."""
    require_snapshot_level(context)
    if context.layout().import_stage:
        raise NoSnapshotError(
            "snapshots cannot be taken while objects are still read from MinIO's files: finish the import with "
            "`storectl node remove-minio-files`"
        )
    await _require_no_tiered(context, bucket)


async def _require_no_tiered(context: StoreContext, bucket: BucketSummary) -> None:
    (counts,) = await read_usage(context.registers, [bucket.bucket_id])
    if counts.tiered_bytes:
        raise NoSnapshotError(
            f"bucket {bucket.name} has versions on a tier, which a snapshot cannot keep: copy its objects to a bucket "
            "without transitions"
        )


async def remove_snapshots(
    context: StoreContext, bucket: BucketSummary, removed: Collection[Snapshot]
) -> Bucket:
    """Removes those of some snapshots that still exist. `free_space` must follow. Raises ClusterError."""
    return await context.buckets.change_snapshots(
        bucket, lambda old, generation: without_snapshots(old, removed, generation)
    )


async def free_space(context: StoreContext, bucket: Bucket, pause: Pause) -> None:
    """Drops what only the removed snapshots of a bucket have needed, if there are any. Raises ClusterError."""
    unpruned = (bucket.snapshots or Snapshots()).unpruned
    if not unpruned:
        return
    await context.buckets.fence_generation(bucket)  # the removal may have been interrupted
    await prune_bucket(context, bucket, pause)
    await context.buckets.change_snapshots(bucket, lambda old, _: as_pruned(old, unpruned))

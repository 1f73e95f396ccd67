"""Handles the admin operations on snapshots and their schedules."""

from msgspec.structs import astuple, replace

from cluster.admin.api import snapshots as api
from cluster.admin.api.base import AdminError
from cluster.admin.service import AdminContext, AdminOperation
from cluster.base.errors import ConfigError, NotFoundError
from cluster.base.supervision import run_for_each
from cluster.objects.buckets.catalog import BUCKETS_AT_ONCE
from cluster.objects.model import Bucket, BucketSummary, Schedule, Snapshot, SnapshotKind, Snapshots
from cluster.objects.snapshot_names import readable_name
from cluster.objects.snapshots.overview import overview_document
from cluster.objects.snapshots.schedules import check_schedule
from cluster.objects.snapshots.taking import name_by_time, remove_snapshots, require_snapshot_level
from cluster.objects.store import ObjectStore
from ext.snapshots.taking import require_no_transitions, take_checked


async def _create(context: AdminContext, request: api.CreateSnapshot) -> api.SnapshotInfo:
    store = context.node.store
    bucket = await _find_bucket(store, request.bucket)
    now_ms = context.node.core.runtime.wall_ms()
    wanted = Snapshot(0, request.name or name_by_time("", now_ms), now_ms)
    taken = await take_checked(store.context, bucket, wanted, may_rename=not request.name)
    return describe_snapshot(*taken)


async def _remove(context: AdminContext, request: api.RemoveSnapshot) -> None:
    store = context.node.store
    bucket = await _find_bucket(store, request.bucket)
    snapshot = (bucket.snapshots or Snapshots()).find(request.name)
    if snapshot is None:
        raise NotFoundError("snapshot", request.name)
    # A backup has the administrators of its source, whose keys may be the stolen ones.
    if snapshot.kind is SnapshotKind.BACKUP and not context.caller.is_root:
        raise AdminError(403, "only the root key of the backup can remove one of its runs")
    await remove_snapshots(store.context, bucket, [snapshot])


async def _list(context: AdminContext, request: api.ListSnapshots) -> api.SnapshotList:
    store = context.node.store
    if request.bucket:
        buckets = [await _find_bucket(store, request.bucket)]
    else:
        buckets = []

        async def read(summary: BucketSummary) -> None:
            if (bucket := await find_again(store, summary)) is not None:
                buckets.append(bucket)

        summaries = [summary for summary in await store.list_buckets() if summary.uses_snapshots]
        await run_for_each(summaries, read, BUCKETS_AT_ONCE)
        buckets.sort(key=lambda bucket: bucket.name)
    listed = []
    for bucket, counts in zip(buckets, await store.usage(buckets), strict=True):
        snapshots = bucket.snapshots or Snapshots()
        if request.bucket or snapshots != Snapshots():
            own = snapshots.schedule
            listed.append(
                api.BucketSnapshots(
                    bucket=bucket.name,
                    snapshots=[describe_snapshot(bucket, taken) for taken in snapshots.taken],
                    schedule=None if own is None else api.SnapshotSchedule(*astuple(own)),
                    kept_bytes=counts.kept_bytes,
                    is_freeing_space=bool(snapshots.unpruned),
                )
            )
    overview = await overview_document(store.context.registers).read()
    return api.SnapshotList(
        buckets=listed, schedule=api.SnapshotSchedule(*astuple(overview.schedule))
    )


async def _set_schedule(context: AdminContext, request: api.SetSnapshotSchedule) -> None:
    store = context.node.store
    require_snapshot_level(store.context)
    schedule = None if request.schedule is None else Schedule(*astuple(request.schedule))
    check_schedule(schedule or Schedule())
    if not request.bucket:
        document = overview_document(store.context.registers)
        await document.update(lambda old: replace(old, schedule=schedule or Schedule()))
        return
    bucket = await _find_bucket(store, request.bucket)
    if schedule:
        require_no_transitions(bucket)
    await store.context.buckets.change_snapshots(
        bucket, lambda old, _: replace(old, schedule=schedule)
    )


async def _find_bucket(store: ObjectStore, name: str) -> Bucket:
    bucket = await store.get_bucket(name)
    if bucket.view is not None:
        raise ConfigError(f"{name} is a snapshot: name its bucket, {bucket.view.bucket}")
    return bucket


async def find_again(store: ObjectStore, summary: BucketSummary) -> Bucket | None:
    """Returns the whole record of a listed bucket, or None if that has been deleted since."""
    try:
        bucket = await store.get_bucket(summary.name)
    except NotFoundError:
        return None
    return bucket if bucket.bucket_id == summary.bucket_id else None


def describe_snapshot(bucket: BucketSummary, snapshot: Snapshot) -> api.SnapshotInfo:
    """Returns what administrators see of a snapshot."""
    return api.SnapshotInfo(
        bucket=bucket.name,
        name=snapshot.name,
        readable_as=readable_name(bucket, snapshot),
        created_ms=snapshot.created_ms,
        kind=snapshot.kind.value,
        expires_ms=snapshot.expires_ms or None,
        can_undo_rewind=snapshot.rewind is not None,
        has_losses=snapshot.has_losses,
    )


SNAPSHOT_OPERATIONS = (
    AdminOperation(api.CreateSnapshot, _create),
    AdminOperation(api.ListSnapshots, _list),
    AdminOperation(api.RemoveSnapshot, _remove),
    AdminOperation(api.SetSnapshotSchedule, _set_schedule),
)

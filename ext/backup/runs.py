"""Handles the admin operations by which a backup or a restore takes its snapshots, and records its progress."""

from collections.abc import Callable

from msgspec.structs import replace

from cluster.admin.api import backup as api
from cluster.admin.api.snapshots import SnapshotInfo
from cluster.admin.service import AdminContext, AdminOperation
from cluster.base.errors import ConfigError, NotFoundError
from cluster.layout.levels import FIFTH_LEVEL
from cluster.node.running import Node
from cluster.objects.backup_record import BackupRecord, RunTimes, backup_document
from cluster.objects.model import Snapshot, SnapshotKind, Snapshots
from cluster.objects.run_settings import read_run_settings, record_run_settings
from cluster.objects.snapshots.taking import require_snapshot_level
from ext.snapshots.operations import describe_snapshot
from ext.snapshots.taking import take_checked


async def read_progress(node: Node) -> api.BackupProgress | None:
    """Returns what the store has recorded, or None while it cannot record anything. Raises ClusterError."""
    if node.layout.feature_level < FIFTH_LEVEL:
        return None
    record = await backup_document(node.core.registers).read()
    return api.BackupProgress(
        store_id=node.layout.cluster.hex(),
        served=dict(record.served),
        begun=record.begun,
        noted=record.noted,
        restoring=record.restoring,
        has_identities=record.has_identities,
        is_running=record.is_running,
    )


async def _get_progress(
    context: AdminContext, _: api.GetBackupProgress
) -> api.BackupProgress | None:
    return await read_progress(context.node)


async def _update(node: Node, change: Callable[[BackupRecord], BackupRecord]) -> None:
    require_snapshot_level(node.store.context)
    await backup_document(node.core.registers).update(change)


def _advanced(node: Node, times: RunTimes, *, is_complete: bool) -> RunTimes:
    now_ms = node.core.runtime.wall_ms()
    return RunTimes(times.first_ms or now_ms, now_ms if is_complete else times.complete_ms)


async def _note_served(context: AdminContext, request: api.NoteServedRun) -> None:
    def change(old: BackupRecord) -> BackupRecord:
        times = _advanced(context.node, old.as_source, is_complete=request.is_complete)
        return replace(old, as_source=times, served={**old.served, request.backup_id: request.run})

    await _update(context.node, change)


async def _note_held(context: AdminContext, request: api.NoteHeldRun) -> None:
    def change(old: BackupRecord) -> BackupRecord:
        is_turn = request.run == old.begun if request.has_ended else request.run > old.begun
        if not is_turn:
            raise ConfigError("another run of this backup has begun")
        times = _advanced(context.node, old.as_backup, is_complete=request.is_complete)
        noted = request.run if request.is_noted else 0
        return replace(
            old, as_backup=times, begun=request.run, noted=noted, is_running=not request.has_ended
        )

    await _update(context.node, change)


async def _note_restore(context: AdminContext, request: api.NoteRestore) -> None:
    await _update(
        context.node,
        lambda old: replace(
            old, restoring=request.backup_id, has_identities=request.has_identities
        ),
    )


async def _take_snapshot(context: AdminContext, request: api.TakeCopySnapshot) -> SnapshotInfo:
    store = context.node.store
    now_ms = context.node.core.runtime.wall_ms()
    bucket = await store.get_bucket(request.bucket)
    wanted = Snapshot(0, request.name, now_ms, SnapshotKind.BACKUP)
    if request.seconds:
        expires_ms = now_ms + 1000 * request.seconds
        wanted = replace(wanted, kind=SnapshotKind.TEMPORARY, expires_ms=expires_ms)
    else:
        require_snapshot_level(store.context)
        await record_run_settings(store.context.registers, bucket)
    return describe_snapshot(*await take_checked(store.context, bucket, wanted, may_rename=True))


async def _get_run_settings(context: AdminContext, request: api.GetRunSettings) -> bytes:
    store = context.node.store
    bucket = await store.get_bucket(request.bucket)
    run = (bucket.snapshots or Snapshots()).find(request.name)
    if run is not None and run.kind is SnapshotKind.BACKUP:
        settings = await read_run_settings(store.context.registers, bucket, run.generation)
        if settings is not None:
            return settings
    raise NotFoundError("snapshot", request.name)


async def _extend_snapshot(context: AdminContext, request: api.ExtendSnapshot) -> None:
    store = context.node.store
    expires_ms = context.node.core.runtime.wall_ms() + 1000 * request.seconds

    def extend(old: Snapshots, _: int) -> Snapshots:
        found = old.find(request.name)
        if found is None or found.kind is not SnapshotKind.TEMPORARY:
            raise NotFoundError("snapshot", request.name)
        extended = replace(found, expires_ms=max(expires_ms, found.expires_ms))
        return replace(
            old, taken=tuple(extended if taken == found else taken for taken in old.taken)
        )

    await store.context.buckets.change_snapshots(await store.get_bucket(request.bucket), extend)


RUN_OPERATIONS = (
    AdminOperation(api.GetBackupProgress, _get_progress),
    AdminOperation(api.NoteServedRun, _note_served),
    AdminOperation(api.NoteHeldRun, _note_held),
    AdminOperation(api.NoteRestore, _note_restore),
    AdminOperation(api.TakeCopySnapshot, _take_snapshot),
    AdminOperation(api.GetRunSettings, _get_run_settings),
    AdminOperation(api.ExtendSnapshot, _extend_snapshot),
)

"""Turns the request for a rewind into its target, or refuses it."""

from collections.abc import Callable

import attrs

from cluster.admin.api.base import AdminError
from cluster.objects.model import Bucket, Rewind, Snapshot, Snapshots, Versioning
from cluster.objects.snapshot_names import readable_name
from ext.rewind.targets import (
    Admit,
    FindDeleted,
    RewindTarget,
    SelectedKeys,
    SnapshotTarget,
    TimeTarget,
    UndoTarget,
)
from ext.rewind.timeline import PointInTime, explain_impossible, is_overlapping
from s3.buckets.history import find_horizons
from s3.buckets.settings import settings_of
from s3.request import Context


@attrs.frozen
class Targets:
    """Opens the targets of rewinds of one bucket. Its methods raise AdminError or ClusterError."""

    context: Context
    bucket: Bucket
    date_of_hybrid: Callable[[int], int]
    find_deleted: FindDeleted

    async def open(self, rewind: Rewind) -> RewindTarget:
        """Returns the target of a rewind to a time or to a snapshot."""
        if rewind.generation is None:
            point = self._point_at(self.bucket, rewind.to_ms)
            if refusal := explain_impossible(point, rewind.prefix):
                raise AdminError(409, refusal)
        return await self._compare(self.bucket, rewind)

    async def open_undo(self, before: Snapshot, admit_before: Admit) -> RewindTarget:
        """Returns the target that undoes the rewind before which a snapshot was taken. See UndoTarget."""
        assert before.rewind is not None
        view = await self._open_view(before)
        taken = (self.bucket.snapshots or Snapshots()).taken
        if before.rewind.generation not in {None, *(snapshot.generation for snapshot in taken)}:
            raise AdminError(
                409,
                "the snapshot to which that rewind has returned is removed, so nobody knows which keys it has changed. "
                f"Rewind to the snapshot {before.name} instead, which also undoes what clients have written since",
            )
        rewind = await self._compare(view, before.rewind)
        return UndoTarget(
            self.context.objects, self.bucket, view, rewind, admit_before, before.rewind.planned
        )

    async def _compare(self, present: Bucket, rewind: Rewind) -> RewindTarget:
        """Returns what a rewind would change in the bucket, or would have changed in one of its snapshots."""
        objects = self.context.objects
        whole: RewindTarget
        if rewind.generation is None:
            find_deleted = self.find_deleted if present.view is None else None
            point = self._point_at(present, rewind.to_ms)
            whole = TimeTarget(objects, point, rewind.prefix, find_deleted)
        else:
            taken = (self.bucket.snapshots or Snapshots()).taken
            snapshot = next(target for target in taken if target.generation == rewind.generation)
            whole = SnapshotTarget(objects, present, await self._open_view(snapshot), rewind.prefix)
        only_key = rewind.prefix.encode() if rewind.is_one_key else None
        return SelectedKeys(whole, only_key, rewind.only_adds)

    async def _open_view(self, snapshot: Snapshot) -> Bucket:
        return await self.context.objects.get_bucket(readable_name(self.bucket, snapshot))

    def _point_at(self, bucket: Bucket, to_ms: int) -> PointInTime:
        now = self.context.now()
        horizons = find_horizons(settings_of(bucket), now, self.context.day_seconds)
        return PointInTime(
            bucket=bucket,
            to_ms=to_ms,
            now_ms=int(now * 1000),
            horizons=[horizon for horizon in horizons if horizon.time_ms > to_ms],
            date_of_hybrid=self.date_of_hybrid,
        )


def list_notes(bucket: Bucket, rewind: Rewind) -> list[str]:
    """Returns the consequences of a rewind that the list of its keys does not show."""
    settings = settings_of(bucket)
    notes = []
    if rewind.generation is None and rewind.to_ms < bucket.created_ms:
        notes.append(
            "That time precedes the copying of this bucket. Unless it was restored from a backup, what the other "
            "store had removed is unknown here."
        )
    if bucket.versioning is not Versioning.ENABLED:
        notes.append(
            "What this replaces or deletes is kept for seven days, in a temporary snapshot."
        )
    lock = settings.lock
    if lock.mode:
        period = f"{lock.years}-year" if lock.years else f"{lock.days}-day"
        notes.append(f"Restored versions get the bucket's {period} {lock.mode} retention.")
    for rule in settings.lifecycle:
        if rule.enabled and rule.expires_versions and is_overlapping(rule.prefix, rewind.prefix):
            notes.append("Lifecycle rules apply to the restored and the replaced versions.")
            break
    return notes

"""Takes the temporary snapshot from which a rewind can be undone."""

from contextlib import suppress

from cluster.admin.api.base import AdminError
from cluster.admin.api.rewind import name_undo_snapshot
from cluster.base.errors import ConfigError, ExistsError
from cluster.objects.context import StoreContext
from cluster.objects.model import Bucket, Rewind, Snapshot, SnapshotKind, Snapshots
from cluster.objects.snapshots.taking import NoSnapshotError
from ext.snapshots.taking import check_possible, take_checked

_KEPT_MS = 7 * 86_400_000
# Any key that may change the objects of a bucket can cause these snapshots, so they have a limit of their own.
_MAX_SAFEGUARDS = 64
_MAX_FOR_ROOT = 400  # so that they cannot keep the root key from a rewind either


async def explain_no_safeguard(context: StoreContext, bucket: Bucket, *, is_root: bool) -> str:
    """Returns why no snapshot can be taken before a rewind of a bucket, or "" if one can. Raises UnavailableError."""
    try:
        _require_room(bucket, is_root=is_root)
        await check_possible(context, bucket)
    except ConfigError as error:
        return str(error)
    return ""


async def take_safeguard(
    context: StoreContext, name: str, rewind: Rewind, *, is_needed: bool, is_root: bool
) -> Bucket:
    """Takes the snapshot before a rewind of the bucket `name`, unless that exists. Returns the bucket afterwards.

    Raises AdminError if it `is_needed` and cannot be taken, or ClusterError.
    """
    bucket = await context.buckets.get(name)
    now_ms = context.runtime.wall_ms()
    kind = SnapshotKind.TEMPORARY
    wanted = Snapshot(
        0, name_undo_snapshot(rewind.planned), now_ms, kind, now_ms + _KEPT_MS, rewind
    )
    if (bucket.snapshots or Snapshots()).find(wanted.name) is None:
        try:
            _require_room(bucket, is_root=is_root)
            with suppress(ExistsError):  # the page of an interrupted command has just taken it
                await take_checked(context, bucket, wanted, may_rename=False)
        except ConfigError as error:
            if is_needed:
                raise AdminError(409, f"the rewind could not be undone, because {error}") from None
            return bucket
        bucket = await context.buckets.get(name)
    taken = (bucket.snapshots or Snapshots()).find(wanted.name)
    if taken is None or taken.rewind != rewind:
        raise AdminError(409, "that mark belongs to another rewind: make a new plan")
    return bucket


def _require_room(bucket: Bucket, *, is_root: bool) -> None:
    most = _MAX_FOR_ROOT if is_root else _MAX_SAFEGUARDS
    taken = (bucket.snapshots or Snapshots()).taken
    if sum(snapshot.rewind is not None for snapshot in taken) >= most:
        raise NoSnapshotError(
            f"bucket {bucket.name} has the snapshots of {most} earlier rewinds, which is the limit: remove "
            "some with `storectl snapshot remove`"
        )

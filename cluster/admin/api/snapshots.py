"""Messages about the snapshots of buckets, and their schedules (docs/how-to/snapshots.md)."""

from typing import Annotated, Literal

import msgspec

from cluster.admin.api.base import AdminRequest, AdminResponse, Name

_Count = Annotated[int, msgspec.Meta(ge=0, le=10_000)]


class SnapshotInfo(AdminResponse, frozen=True, kw_only=True):
    """One moment of a bucket."""

    bucket: str
    name: str
    readable_as: str  # the name of the read-only bucket that shows it to S3 clients
    created_ms: int
    kind: Literal["manual", "scheduled", "temporary", "backup"]
    expires_ms: int | None = None  # of a temporary one
    can_undo_rewind: bool = False  # it was taken before a rewind
    has_losses: bool = False  # an operator has given up lost data that it may have shown


class SnapshotSchedule(AdminResponse, frozen=True, forbid_unknown_fields=True):
    """For how many hours, days and weeks the first snapshot is kept. With three zeros, none is taken."""

    hourly: _Count = 0
    daily: _Count = 0
    weekly: _Count = 0


class BucketSnapshots(AdminResponse, frozen=True, kw_only=True):
    """The snapshots of one bucket, oldest first."""

    bucket: str
    snapshots: list[SnapshotInfo]
    schedule: SnapshotSchedule | None  # null if the schedule for all buckets applies
    kept_bytes: int  # of the versions that only snapshots hold
    is_freeing_space: bool  # that of removed snapshots


class SnapshotList(AdminResponse, frozen=True, kw_only=True):
    """The buckets that have snapshots or a schedule of their own, by name."""

    buckets: list[BucketSnapshots]
    schedule: SnapshotSchedule  # for all other buckets, including future ones


class SnapshotSummary(AdminResponse, frozen=True, kw_only=True):
    """The snapshots of all buckets. The figures are usually some seconds old."""

    count: int
    buckets: int
    kept_bytes: int
    unprotected_buckets: int  # whose schedule cannot take a snapshot


class CreateSnapshot(AdminRequest[SnapshotInfo], frozen=True):
    """Takes a snapshot of a bucket, which copies nothing. Without a name, it is named by the time."""

    route = "POST /snapshot/create"
    bucket: Name
    name: str = ""


class ListSnapshots(AdminRequest[SnapshotList], frozen=True):
    """Lists the snapshots and the schedules of all buckets, or of the named one."""

    route = "GET /snapshots"
    bucket: str = ""


class RemoveSnapshot(AdminRequest[None], frozen=True):
    """Removes a snapshot for good. The space that only it has needed returns in the background."""

    route = "POST /snapshot/remove"
    bucket: Name
    name: Name


class SetSnapshotSchedule(AdminRequest[None], frozen=True):
    """Sets the schedule of a bucket, or for the empty name that of all buckets which have none of their own.

    Null takes the schedule of a bucket away. A shorter schedule removes the scheduled snapshots that it does not keep,
    so a Deny of RemoveSnapshot also refuses this operation.
    """

    route = "POST /snapshot/schedule"
    denied_with = frozenset({"admin:RemoveSnapshot"})
    bucket: str
    schedule: SnapshotSchedule | None

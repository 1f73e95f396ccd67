"""The snapshots of a bucket, as its record holds them."""

import enum

import msgspec


class SnapshotKind(enum.Enum):
    """Why a snapshot exists, which decides what ends it."""

    MANUAL = "manual"  # an administrator removes it
    SCHEDULED = "scheduled"  # so does its schedule
    TEMPORARY = "temporary"  # it ends at `expires_ms`, or with its bucket
    BACKUP = "backup"  # it keeps a run of a backup, and a later run removes it


class Rewind(msgspec.Struct, frozen=True, array_like=True, kw_only=True):
    """What a rewind has returned which keys to, so that it can be undone. See RewindBucket."""

    planned: int
    prefix: str = ""
    is_one_key: bool = False
    only_adds: bool = False
    generation: int | None = None  # of a snapshot, or None if it has returned them to `to_ms`
    to_ms: int = 0


class Snapshot(msgspec.Struct, frozen=True, array_like=True):
    """One moment of a bucket. Its dates only label it, and do not decide what it shows."""

    generation: int  # the last one that it shows
    name: str
    created_ms: int
    kind: SnapshotKind = SnapshotKind.MANUAL
    expires_ms: int = 0  # of a temporary one
    rewind: Rewind | None = None  # which began after it
    has_losses: bool = False  # an operator has given up lost data that it may have shown


class Schedule(msgspec.Struct, frozen=True, array_like=True):
    """For how many hours, days and weeks the first snapshot is kept."""

    hourly: int = 0
    daily: int = 0
    weekly: int = 0

    def __bool__(self) -> bool:
        return bool(self.hourly or self.daily or self.weekly)


class Snapshots(msgspec.Struct, frozen=True, array_like=True):
    """All that a bucket's record says about snapshots. A bucket that has it keeps it, so its generations go on."""

    taken: tuple[Snapshot, ...] = ()  # oldest first
    # The generation that began with the last removal, until the space of the removed snapshots is free. Then it is 0.
    unpruned: int = 0
    schedule: Schedule | None = None  # None if the schedule for all buckets applies

    @property
    def may_keep_versions(self) -> bool:
        """Whether the registers of the bucket may hold something only for snapshots."""
        return bool(self.taken or self.unpruned)

    def find(self, name: str) -> Snapshot | None:
        """Returns the snapshot with this name, if there is one."""
        return next((snapshot for snapshot in self.taken if snapshot.name == name), None)


class SnapshotView(msgspec.Struct, frozen=True):
    """Marks a Bucket as the read-only form of a snapshot of the bucket with the name `bucket`."""

    bucket: str
    snapshot: Snapshot

"""Decides whether the change of a schedule needs the operator's consent. Pure."""

from cluster.admin.api.snapshots import BucketSnapshots, SnapshotList, SnapshotSchedule

OFF = SnapshotSchedule()


def find_own_schedule(listing: SnapshotList, bucket: str) -> SnapshotSchedule | None:
    """Returns the schedule of a bucket, or None if it follows the one for all buckets."""
    return next((one.schedule for one in listing.buckets if one.bucket == bucket), None)


def may_remove_snapshots(listing: SnapshotList, bucket: str, new: SnapshotSchedule) -> bool:
    """Returns whether a new schedule may remove snapshots that the present one keeps.

    It is that of `bucket`, or for the empty name that of all buckets without their own.
    """
    if new == OFF:
        return False  # no snapshot is removed without a schedule
    old = find_own_schedule(listing, bucket) or listing.schedule
    if old != OFF:
        return new.hourly < old.hourly or new.daily < old.daily or new.weekly < old.weekly
    # An earlier schedule may have left more snapshots than the new one keeps.
    if bucket:
        concerned = [one for one in listing.buckets if one.bucket == bucket]
    else:
        concerned = [one for one in listing.buckets if one.schedule is None]
    return any(map(_has_scheduled, concerned))


def _has_scheduled(bucket: BucketSnapshots) -> bool:
    return any(snapshot.kind == "scheduled" for snapshot in bucket.snapshots)

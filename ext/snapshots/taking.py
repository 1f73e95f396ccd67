"""Takes a snapshot of a bucket whose S3 settings allow that."""

from cluster.objects.context import StoreContext
from cluster.objects.model import Bucket, Snapshot
from cluster.objects.snapshots.taking import NoSnapshotError, check_store, take_snapshot
from s3.buckets.settings import settings_of


def require_no_transitions(bucket: Bucket) -> None:
    """Raises NoSnapshotError if a lifecycle rule moves versions to a tier, which a snapshot would prevent."""
    if any(rule.enabled and rule.storage_classes for rule in settings_of(bucket).lifecycle):
        raise NoSnapshotError(
            f"bucket {bucket.name} has a lifecycle rule that moves objects to a tier, which a snapshot cannot keep: "
            "remove the transition first"
        )


async def check_possible(context: StoreContext, bucket: Bucket) -> None:
    """Raises NoSnapshotError if `take_checked` would, or UnavailableError."""
    require_no_transitions(bucket)
    await check_store(context, bucket)


async def take_checked(
    context: StoreContext, bucket: Bucket, wanted: Snapshot, *, may_rename: bool
) -> tuple[Bucket, Snapshot]:
    """See `take_snapshot`."""
    require_no_transitions(bucket)
    return await take_snapshot(context, bucket, wanted, may_rename=may_rename)

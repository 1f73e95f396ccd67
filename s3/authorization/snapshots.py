"""What S3 requests may do with a snapshot (docs/how-to/snapshots.md)."""

READ_ONLY = "This bucket is a snapshot, which has objects to read, and no settings or uploads."
_OF_BUCKET = frozenset(
    {"s3:ListBucket", "s3:ListBucketVersions", "s3:GetBucketLocation", "s3:GetBucketVersioning"}
)


def is_shown_by_snapshots(action: str) -> bool:
    """Returns whether an IAM action only reads something that a snapshot has."""
    return action.startswith("s3:GetObject") or action in _OF_BUCKET

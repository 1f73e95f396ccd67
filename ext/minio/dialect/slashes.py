"""The setting of a bucket that says whether the key /a means a, as on MinIO, or itself, as in AWS (ADR 97).

A bucket gets it when it is created. One from version 1.2, or from a time without the dialect, gets it before the first
request for such a key has any effect. After that, only an administrator can change it.
"""

from typing import TYPE_CHECKING

import msgspec

from cluster.admin.api.buckets import SetBucketSlashes
from cluster.base.errors import ConfigError, StorageFullError, UnavailableError
from cluster.objects.model import Bucket, Objects, VersionPosition
from s3.buckets.extension_settings import ExtensionSetting
from s3.buckets.settings import BucketSettings, change_settings
from s3.dialect import S3Dialect

if TYPE_CHECKING:  # commands load this module, and need no code of a node
    from cluster.admin.service import AdminContext


class LeadingSlashes(msgspec.Struct, frozen=True, array_like=True):
    """What a bucket does with the slashes at the beginning of keys."""

    are_kept: bool
    is_inferred: bool = (
        False  # nobody has chosen it, and it follows from the keys that the bucket had
    )


LEADING_SLASHES = ExtensionSetting("leading-slashes", LeadingSlashes)


async def keeps_slashes(objects: Objects, bucket: Bucket, *, is_read: bool = False) -> bool:
    """Returns the setting, and stores it first if the bucket has none. Raises ClusterError.

    If the store cannot be written, a request is still served unless it could delete the last key with a slash.
    """
    if (stored := LEADING_SLASHES.of(bucket)) is not None:
        return stored.are_kept
    inferred = LeadingSlashes(await has_slash_keys(objects, bucket), is_inferred=True)

    def settle(settings: BucketSettings) -> BucketSettings:
        return LEADING_SLASHES.set_to(LEADING_SLASHES.within(settings) or inferred)(settings)

    try:
        bucket = await objects.change_bucket(bucket, change_settings(settle))
    except StorageFullError, UnavailableError:
        if inferred.are_kept and not is_read:
            raise
        bucket = await objects.get_bucket(bucket.name)  # another request may have stored it
    return (LEADING_SLASHES.of(bucket) or inferred).are_kept


async def has_slash_keys(objects: Objects, bucket: Bucket) -> bool:
    """Returns whether a key with a leading slash has a version, a delete marker or an upload. Raises ClusterError."""
    # Uploads come first, because one can become a version in between.
    uploads, _ = await objects.list_uploads(bucket, prefix=b"/", start=b"/", limit=1)
    versions = await objects.list_versions(
        bucket, prefix=b"/", delimiter=b"", start=VersionPosition(b"/"), limit=1
    )
    return bool(uploads or versions.entries)


async def set_bucket_slashes(
    dialect: S3Dialect | None, context: AdminContext, request: SetBucketSlashes
) -> None:
    """Handles SetBucketSlashes on a node with this dialect. Raises ClusterError."""
    if dialect is None:
        raise ConfigError("all buckets keep leading slashes until [ext.minio] has lenient = true")
    store = context.node.store
    bucket = await store.get_bucket(request.bucket)
    if not request.keep and await has_slash_keys(store, bucket):
        raise ConfigError(
            f"bucket {bucket.name} has keys that begin with a slash, which clients could no longer reach: copy those "
            "that you need to keys without it, and delete their versions and uploads"
        )
    change = LEADING_SLASHES.set_to(LeadingSlashes(request.keep))
    await store.change_bucket(bucket, change_settings(change))

"""Carries out one deletion that a client has asked for, and finds out what it has done."""

from contextlib import suppress
from typing import NamedTuple

from cluster.base.deletion_effects import DeletionEffect
from cluster.base.errors import PreconditionError
from cluster.objects.model import Absent, Bucket, Precondition, Present, Version, Versioning
from s3.ops.object_lock import remove
from s3.request import Context, S3Request


class Removal(NamedTuple):
    """The result of Objects.delete, and what it means for the key."""

    version: Version | None
    effect: DeletionEffect


async def remove_with_effect(
    context: Context,
    request: S3Request,
    bucket: Bucket,
    key: bytes,
    expect: tuple[Precondition, ...],
    version_id: bytes | None,
) -> Removal:
    """Deletes like `remove`, and raises its errors."""
    # While versioning is suspended, a marker may replace an old version, and so always counts as a deletion.
    only_adds_marker = version_id is None and bucket.versioning is Versioning.ENABLED
    if only_adds_marker and not expect:
        # Even a key without an object gets a marker, so only a condition shows whether it has had one.
        with suppress(PreconditionError):
            marker = await remove(context, request, bucket, key, (Present(),), None)
            return Removal(marker, "deleted")
        with suppress(PreconditionError):
            marker = await remove(context, request, bucket, key, (Absent(),), None)
            return Removal(marker, "not-found")
    version = await remove(context, request, bucket, key, expect, version_id)
    if version is None:
        return Removal(None, "not-found")
    is_marker_removed = version.delete_marker and version_id is not None
    return Removal(version, "marker-removed" if is_marker_removed else "deleted")

"""Chooses the stored key for a key that begins with a slash, which MinIO drops.

A bucket can have keys that really begin with a slash, from an import or from a time without the extension. They keep
their names, and their bucket goes on storing new keys as they are sent, so that a listing of the prefix / finds them.
All functions raise ClusterError.
"""

from contextlib import suppress

from cluster.base.errors import DeleteMarkerError, NotFoundError
from cluster.base.ids import UploadId
from cluster.objects.model import Bucket, Objects
from s3.errors import S3Error


async def choose_existing_key(objects: Objects, bucket: Bucket, key: bytes) -> bytes:
    """Returns the key for a request that creates no object."""
    short = key.lstrip(b"/") or key
    return key if short == key or await is_stored_key(objects, bucket, key) else short


async def choose_new_key(objects: Objects, bucket: Bucket, key: bytes) -> bytes:
    """Returns the key for a new object or upload. Raises S3Error if nothing is left of it."""
    if await is_stored_key(objects, bucket, key):
        return key
    short = key.lstrip(b"/")
    if await _has_leading_slashes(objects, bucket):
        return short if short and await is_stored_key(objects, bucket, short) else key
    if not short:
        raise S3Error("InvalidArgument", "A key must not consist only of slashes.")
    return short


async def choose_upload_key(
    objects: Objects, bucket: Bucket, key: bytes, upload: UploadId
) -> bytes:
    """Returns the key under which an upload was created. For one that has ended, that is the key of its object."""
    for candidate in (key.lstrip(b"/") or key, key):
        with suppress(NotFoundError):
            await objects.get_upload(bucket, candidate, upload)
            return candidate
    return await choose_existing_key(objects, bucket, key)


async def is_stored_key(objects: Objects, bucket: Bucket, key: bytes) -> bool:
    """Returns whether exactly this key has a version or a delete marker."""
    try:
        await objects.get(bucket, key)
    except NotFoundError as error:
        return isinstance(error, DeleteMarkerError)
    return True


async def _has_leading_slashes(objects: Objects, bucket: Bucket) -> bool:
    start: bytes | None = b"/"
    while start is not None:
        page = await objects.list(bucket, prefix=b"/", delimiter=b"", start=start, limit=1)
        if page.entries:
            return True
        start = page.resume
    return False

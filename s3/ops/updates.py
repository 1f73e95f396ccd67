"""Helpers for the operations that update a bucket's settings or a version's attributes."""

from collections.abc import Callable

from cluster.objects.model import Resubscribe
from s3.buckets.settings import BucketSettings, change_settings
from s3.objects.causes import CauseName, caused_by
from s3.objects.merging import date_changes
from s3.objects.metadata import ObjectMeta, decode, encode
from s3.protocol.messages import Response
from s3.protocol.version_ids import version_headers
from s3.request import Context, Need, S3Request, find_bucket


async def write_settings(
    context: Context,
    request: S3Request,
    change: Callable[[BucketSettings], BucketSettings],
    status: int,
    *,
    resubscribe: Resubscribe | None = None,
) -> Response:
    """Updates the settings of the request's bucket, and returns an empty response. `change` may be retried."""
    bucket = await find_bucket(request)
    await context.objects.change_bucket(bucket, change_settings(change), resubscribe)
    return Response(status=status)


async def write_attributes(
    context: Context,
    request: S3Request,
    need: Need,
    cause: CauseName,
    change: Callable[[ObjectMeta], ObjectMeta],
    status: int = 200,
) -> Response:
    """Updates the attributes of the version that `need` refers to, and returns an empty response.

    The permission is checked against the same attributes that are replaced. `change` may be retried.
    """

    def checked(attributes: bytes) -> bytes:
        request.access.check_version(need, attributes)
        old = decode(attributes)
        return encode(date_changes(old, change(old), context.now()))

    bucket = await find_bucket(request)
    version = await context.objects.change_attributes(
        bucket, request.key, need.version_id, checked, cause=caused_by(cause, request)
    )
    return Response(status=status, headers=version_headers(bucket, version))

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

_ALWAYS_FITTING_BYTES = 4096  # enough for a policy, and for lifecycle rules that free space


async def write_settings(
    context: Context,
    request: S3Request,
    change: Callable[[BucketSettings], BucketSettings],
    status: int,
    *,
    resubscribe: Resubscribe | None = None,
) -> Response:
    """Updates the settings of the request's bucket, and returns an empty response. `change` may be retried.

    If the drives are out of space even for metadata, only root may enlarge settings beyond a few KiB. The rest of the
    reserve must remain for deletions, and for restricting access.
    """
    bucket = await find_bucket(request)
    grants = request.identity.grants
    is_root = grants.everything and not grants.limits

    def change_if_it_fits(old: bytes) -> bytes:
        new = change_settings(change)(old)
        if not is_root and len(new) > max(len(old), _ALWAYS_FITTING_BYTES):
            context.objects.require_space_for_buckets()
        return new

    await context.objects.change_bucket(bucket, change_if_it_fits, resubscribe)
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

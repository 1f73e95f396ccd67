"""Changes the settings of a bucket or the attributes of a version, for every operation that writes some of them."""

from collections.abc import Callable

from s3.buckets.settings import BucketSettings, change_settings
from s3.objects.metadata import ObjectMeta, decode, encode
from s3.protocol.messages import Response
from s3.protocol.version_ids import version_headers
from s3.request import Context, Need, S3Request, find_bucket


async def write_settings(
    context: Context,
    request: S3Request,
    change: Callable[[BucketSettings], BucketSettings],
    status: int,
) -> Response:
    """Changes the settings of the request's bucket, and answers with the status. `change` may be called again."""
    bucket = await find_bucket(request)
    await context.objects.change_bucket(bucket, change_settings(change))
    return Response(status=status)


async def write_attributes(
    context: Context,
    request: S3Request,
    need: Need,
    change: Callable[[ObjectMeta], ObjectMeta],
    status: int = 200,
) -> Response:
    """Changes the attributes of the version that `need` is about, and answers with the status.

    The permission is checked against the very attributes that are replaced. `change` may be called again.
    """

    def checked(attributes: bytes) -> bytes:
        request.access.check_version(need, attributes)
        return encode(change(decode(attributes)))

    bucket = await find_bucket(request)
    version = await context.objects.change_attributes(bucket, request.key, need.version_id, checked)
    return Response(status=status, headers=version_headers(bucket, version))

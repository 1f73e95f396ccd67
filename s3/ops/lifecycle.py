"""Operations on the lifecycle rules of a bucket."""

from msgspec.structs import replace

from s3.buckets.lifecycle import lifecycle_xml, parse_lifecycle
from s3.buckets.settings import settings_of
from s3.errors import S3Error
from s3.messages import Response
from s3.ops.settings import write_settings
from s3.request import Context, S3Request, find_bucket, parse_long
from s3.xml import xml_response

_MAX_BODY_BYTES = 1 << 20
# The size below which objects make no transition. It is kept and reported, and it holds: no rule has a transition.
_MINIMUM_SIZE = b"x-amz-transition-default-minimum-object-size"
_DEFAULT_MINIMUM = "all_storage_classes_128K"
_MINIMUMS = frozenset({_DEFAULT_MINIMUM, "varies_by_storage_class"})


async def get_bucket_lifecycle(_context: Context, request: S3Request) -> Response:
    """GetBucketLifecycleConfiguration."""
    settings = settings_of(await find_bucket(request))
    if not settings.lifecycle:
        raise S3Error("NoSuchLifecycleConfiguration", BucketName=request.bucket)
    minimum = (_MINIMUM_SIZE, settings.transition_minimum.encode())
    return xml_response("LifecycleConfiguration", lifecycle_xml(settings.lifecycle), minimum)


async def put_bucket_lifecycle(context: Context, request: S3Request) -> Response:
    """PutBucketLifecycleConfiguration."""
    minimum = request.headers.get(_MINIMUM_SIZE) or _DEFAULT_MINIMUM
    if minimum not in _MINIMUMS:
        raise S3Error("InvalidArgument", ArgumentName=_MINIMUM_SIZE.decode(), ArgumentValue=minimum)
    body = await request.body().read_all(_MAX_BODY_BYTES)
    rules = await parse_long(context, parse_lifecycle, body)
    response = await write_settings(
        context, request, lambda s: replace(s, lifecycle=rules, transition_minimum=minimum), 200
    )
    response.headers.append((_MINIMUM_SIZE, minimum.encode()))
    return response


async def delete_bucket_lifecycle(context: Context, request: S3Request) -> Response:
    """DeleteBucketLifecycle."""
    return await write_settings(
        context, request, lambda s: replace(s, lifecycle=(), transition_minimum=""), 204
    )

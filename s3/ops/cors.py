"""Operations on the cross-origin rules of a bucket."""

from msgspec.structs import replace

from s3.buckets.cors import cors_xml, parse_cors
from s3.buckets.settings import settings_of
from s3.errors import S3Error
from s3.messages import Response
from s3.ops.settings import write_settings
from s3.request import Context, S3Request, find_bucket
from s3.xml import xml_response

_MAX_BODY_BYTES = 64 * 1024


async def get_bucket_cors(_context: Context, request: S3Request) -> Response:
    """GetBucketCors."""
    rules = settings_of(await find_bucket(request)).cors
    if not rules:
        raise S3Error("NoSuchCORSConfiguration", BucketName=request.bucket)
    return xml_response("CORSConfiguration", cors_xml(rules))


async def put_bucket_cors(context: Context, request: S3Request) -> Response:
    """PutBucketCors."""
    rules = parse_cors(await request.body().read_all(_MAX_BODY_BYTES))
    return await write_settings(context, request, lambda s: replace(s, cors=rules), 200)


async def delete_bucket_cors(context: Context, request: S3Request) -> Response:
    """DeleteBucketCors."""
    return await write_settings(context, request, lambda s: replace(s, cors=()), 204)

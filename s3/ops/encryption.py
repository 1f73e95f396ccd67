"""Operations on the encryption that a bucket gives new objects."""

from msgspec.structs import replace

from s3.buckets.encryption import BucketEncryption, bucket_encryption_xml, parse_bucket_encryption
from s3.buckets.settings import settings_of
from s3.errors import S3Error
from s3.messages import Response
from s3.ops.settings import write_settings
from s3.request import Context, S3Request, find_bucket
from s3.xml import xml_response

_MAX_BODY_BYTES = 4096


async def get_bucket_encryption(_context: Context, request: S3Request) -> Response:
    """GetBucketEncryption."""
    settings = settings_of(await find_bucket(request))
    if settings.encryption == BucketEncryption():
        raise S3Error("ServerSideEncryptionConfigurationNotFoundError", BucketName=request.bucket)
    xml = bucket_encryption_xml(settings.encryption)
    return xml_response("ServerSideEncryptionConfiguration", xml)


async def put_bucket_encryption(context: Context, request: S3Request) -> Response:
    """PutBucketEncryption."""
    rule = parse_bucket_encryption(await request.body().read_all(_MAX_BODY_BYTES))
    return await write_settings(context, request, lambda s: replace(s, encryption=rule), 200)


async def delete_bucket_encryption(context: Context, request: S3Request) -> Response:
    """DeleteBucketEncryption."""
    return await write_settings(
        context, request, lambda s: replace(s, encryption=BucketEncryption()), 204
    )

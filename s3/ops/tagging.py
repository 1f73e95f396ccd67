"""Operations on the tags of objects and buckets, and on the annotations of objects."""

from functools import partial

from msgspec.structs import replace

from s3.authorization.arguments import tag_arguments
from s3.buckets.settings import settings_of
from s3.errors import S3Error
from s3.objects.causes import CauseName
from s3.objects.metadata import decode
from s3.objects.tags import MAX_BUCKET_TAGS, MAX_OBJECT_TAGS, parse_tagging, tagging_xml
from s3.ops.updates import write_attributes, write_settings
from s3.protocol.messages import Response
from s3.protocol.version_ids import version_headers
from s3.protocol.xml import element, xml_response
from s3.request import Context, Parsed, S3Request, find_bucket, parse_large_body

_MAX_BODY_BYTES = 256 * 1024


async def get_object_tagging(_context: Context, request: S3Request) -> Response:
    """GetObjectTagging."""
    bucket = await find_bucket(request)
    stored = await request.access.find_version(request.target)
    tags = decode(stored.version.attributes).tags
    return xml_response("Tagging", tagging_xml(tags), *version_headers(bucket, stored.version))


async def list_object_annotations(_context: Context, request: S3Request) -> Response:
    """ListObjectAnnotations. No object has any, but SDKs ask for them when they copy an object in parts."""
    bucket = await find_bucket(request)
    stored = await request.access.find_version(request.target)
    xml = element("Bucket", request.bucket) + element("Key", request.key.decode())
    xml += element("AnnotationCount", 0)
    version = version_headers(bucket, stored.version, name=b"x-amz-object-version-id")
    return xml_response("ListObjectAnnotationsOutput", xml, *version)


class PutTags(Parsed, frozen=True):
    """The arguments of PutObjectTagging."""

    tags: dict[str, str]


async def parse_put_tags(context: Context, request: S3Request) -> PutTags:
    """Parses PutObjectTagging. Raises S3Error."""
    tags = await _read_tags(context, request, MAX_OBJECT_TAGS)
    return PutTags(tags, needs=[request.target.given(tag_arguments(tags))])


async def put_object_tagging(context: Context, request: S3Request, parsed: PutTags) -> Response:
    """PutObjectTagging."""
    (need,) = parsed.needs
    return await write_attributes(
        context,
        request,
        need,
        CauseName.PUT_TAGS,
        lambda meta: replace(meta, tags=parsed.tags),
        200,
    )


async def delete_object_tagging(context: Context, request: S3Request) -> Response:
    """DeleteObjectTagging."""
    return await write_attributes(
        context,
        request,
        request.target,
        CauseName.DELETE_TAGS,
        lambda meta: replace(meta, tags={}),
        204,
    )


async def get_bucket_tagging(_context: Context, request: S3Request) -> Response:
    """GetBucketTagging."""
    tags = settings_of(await find_bucket(request)).tags
    if not tags:
        raise S3Error("NoSuchTagSet", BucketName=request.bucket)
    return xml_response("Tagging", tagging_xml(tags))


async def put_bucket_tagging(context: Context, request: S3Request) -> Response:
    """PutBucketTagging."""
    tags = await _read_tags(context, request, MAX_BUCKET_TAGS)
    return await write_settings(
        context, request, lambda settings: replace(settings, tags=tags), 204
    )


async def delete_bucket_tagging(context: Context, request: S3Request) -> Response:
    """DeleteBucketTagging."""
    return await write_settings(context, request, lambda settings: replace(settings, tags={}), 204)


async def _read_tags(context: Context, request: S3Request, limit: int) -> dict[str, str]:
    body = await request.body().read_all(_MAX_BODY_BYTES)
    return await parse_large_body(context, partial(parse_tagging, limit=limit), body)

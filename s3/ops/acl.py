"""Operations on the access control lists of buckets and objects, and on whether a bucket has any."""

from msgspec.structs import replace

from cluster.objects.model import Bucket
from s3.acl import ENFORCED, OWNERSHIPS, Acl, acl_of_headers, acl_xml, parse_acl
from s3.buckets.settings import BucketSettings, change_settings, check_grantees, settings_of
from s3.documents import parse_document
from s3.errors import S3Error
from s3.messages import Response
from s3.object_meta import decode, encode
from s3.ops.objects import find_for_request
from s3.ops.settings import write_settings
from s3.request import Context, S3Request, find_bucket
from s3.versions import asked_version, version_headers
from s3.xml import element, xml_response

_MAX_BODY_BYTES = 64 * 1024


async def get_bucket_acl(context: Context, request: S3Request) -> Response:
    """GetBucketAcl."""
    bucket = await find_bucket(context, request)
    return xml_response(
        "AccessControlPolicy", acl_xml(settings_of(bucket).acl_in_force, bucket.owner)
    )


async def get_object_acl(context: Context, request: S3Request) -> Response:
    """GetObjectAcl."""
    bucket, found = await find_for_request(context, request, is_read=False)
    acl = settings_of(bucket).in_force(decode(found.version.attributes).acl)
    headers = version_headers(bucket, found.version)
    return xml_response("AccessControlPolicy", acl_xml(acl, bucket.owner), *headers)


async def put_bucket_acl(context: Context, request: S3Request) -> Response:
    """PutBucketAcl."""
    bucket = await find_bucket(context, request)
    acl = await _wanted(context, request, bucket)
    change = change_settings(lambda settings: replace(settings, acl=acl))
    await context.objects.change_bucket(bucket, change)
    return Response(status=200)


async def put_object_acl(context: Context, request: S3Request) -> Response:
    """PutObjectAcl."""
    version_id = asked_version(request.query)
    bucket = await find_bucket(context, request)
    acl = await _wanted(context, request, bucket)

    def change(attributes: bytes) -> bytes:
        return encode(replace(decode(attributes), acl=acl))

    version = await context.objects.change_attributes(bucket, request.key, version_id, change)
    return Response(status=200, headers=version_headers(bucket, version))


async def _wanted(context: Context, request: S3Request, bucket: Bucket) -> Acl:
    """Parses the new list, which the headers or the body have. Raises S3Error, also where the bucket refuses it."""
    acl = acl_of_headers(request.headers, bucket.owner)
    if acl is None:
        acl = parse_acl(await request.body().read_all(_MAX_BODY_BYTES), bucket.owner)
    settings_of(bucket).check_acl(acl)
    await check_grantees(context, acl)
    return acl


async def get_ownership_controls(context: Context, request: S3Request) -> Response:
    """GetBucketOwnershipControls."""
    ownership = settings_of(await find_bucket(context, request)).ownership
    if not ownership:
        raise S3Error("OwnershipControlsNotFoundError", BucketName=request.bucket)
    rule = f"<Rule>{element('ObjectOwnership', ownership)}</Rule>"
    return xml_response("OwnershipControls", rule)


async def put_ownership_controls(context: Context, request: S3Request) -> Response:
    """PutBucketOwnershipControls."""
    rules = parse_document(await request.body().read_all(_MAX_BODY_BYTES), "OwnershipControls").all(
        "Rule"
    )
    ownership = rules[0].get("ObjectOwnership") if len(rules) == 1 else None
    if ownership not in OWNERSHIPS:
        raise S3Error("MalformedXML")
    return await _set_ownership(context, request, ownership, 200)


async def delete_ownership_controls(context: Context, request: S3Request) -> Response:
    """DeleteBucketOwnershipControls."""
    return await _set_ownership(context, request, "", 204)


async def _set_ownership(
    context: Context, request: S3Request, ownership: str, status: int
) -> Response:
    def change(settings: BucketSettings) -> BucketSettings:
        if ownership == ENFORCED and settings.acl:
            raise S3Error("InvalidBucketAclWithObjectOwnership")
        return replace(settings, ownership=ownership)

    return await write_settings(context, request, change, status)

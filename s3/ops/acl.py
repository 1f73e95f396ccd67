"""Operations on the access control lists of buckets and objects, and on whether a bucket has any."""

from msgspec.structs import replace

from s3.acl import ENFORCED, OWNERSHIPS, Acl, acl_of_headers, acl_xml, parse_acl, without_owner
from s3.authorization.arguments import acl_arguments
from s3.buckets.settings import BucketSettings, check_grantees, settings_of
from s3.documents import parse_document
from s3.errors import S3Error
from s3.messages import Response
from s3.object_meta import decode
from s3.ops.settings import write_attributes, write_settings
from s3.request import Context, Parsed, S3Request, find_bucket
from s3.versions import version_headers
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
    bucket = await find_bucket(context, request)
    found = await request.access.find_version(request.target)
    acl = settings_of(bucket).in_force(decode(found.version.attributes).acl)
    headers = version_headers(bucket, found.version)
    return xml_response("AccessControlPolicy", acl_xml(acl, bucket.owner), *headers)


class PutAcl(Parsed, frozen=True):
    """The arguments of PutBucketAcl and PutObjectAcl."""

    acl: Acl


async def parse_put_acl(context: Context, request: S3Request) -> PutAcl:
    """Parses the new list, which is in the headers or else in the body. Raises S3Error."""
    acl = acl_of_headers(request.headers)
    if acl is None:
        body = await request.body().read_all(_MAX_BODY_BYTES)
        acl = parse_acl(body, (await find_bucket(context, request)).owner)
    elif request.raw_body.length != 0 and await request.body().read_all(_MAX_BODY_BYTES):
        raise S3Error("UnexpectedContent", "An ACL must be either in the headers or in the body.")
    arguments = acl_arguments(acl, request.headers.get(b"x-amz-acl"), request.identity.owner)
    return PutAcl(acl, needs=[request.target.given(arguments)])


async def put_bucket_acl(context: Context, request: S3Request, parsed: PutAcl) -> Response:
    """PutBucketAcl."""
    acl = await _accepted(context, request, parsed.acl)
    return await write_settings(context, request, lambda settings: replace(settings, acl=acl), 200)


async def put_object_acl(context: Context, request: S3Request, parsed: PutAcl) -> Response:
    """PutObjectAcl."""
    acl = await _accepted(context, request, parsed.acl)
    return await write_attributes(
        context, request, parsed.needs[0], lambda meta: replace(meta, acl=acl)
    )


async def _accepted(context: Context, request: S3Request, acl: Acl) -> Acl:
    """Returns the list as it is stored. Raises S3Error if the bucket refuses it."""
    bucket = await find_bucket(context, request)
    acl = without_owner(acl, bucket.owner)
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


class PutOwnership(Parsed, frozen=True):
    """The arguments of PutBucketOwnershipControls."""

    ownership: str


async def parse_put_ownership(_context: Context, request: S3Request) -> PutOwnership:
    """Parses PutBucketOwnershipControls. Raises S3Error."""
    rules = parse_document(await request.body().read_all(_MAX_BODY_BYTES), "OwnershipControls").all(
        "Rule"
    )
    ownership = rules[0].get("ObjectOwnership") if len(rules) == 1 else None
    if ownership not in OWNERSHIPS:
        raise S3Error("MalformedXML")
    return PutOwnership(
        ownership, needs=[request.target.given({"s3:x-amz-object-ownership": ownership})]
    )


async def put_ownership_controls(
    context: Context, request: S3Request, parsed: PutOwnership
) -> Response:
    """PutBucketOwnershipControls."""
    return await _set_ownership(context, request, parsed.ownership, 200)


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

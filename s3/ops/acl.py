"""Operations on the ACLs of buckets and objects, and on a bucket's ownership controls."""

from collections.abc import Mapping

from msgspec.structs import replace

from cluster.base.ids import principal_name
from cluster.objects.model import Bucket
from s3.authorization.arguments import acl_arguments
from s3.buckets.ownership import (
    ENFORCED,
    OWNERSHIPS,
    Ownership,
    bucket_owner_id,
    check_acl,
    find_grantees,
    ownership_of,
    private_acl,
    without_ignored_grants,
)
from s3.buckets.settings import BucketSettings, settings_of
from s3.errors import S3Error
from s3.objects.causes import CauseName
from s3.objects.metadata import ObjectMeta, decode
from s3.ops.updates import write_attributes, write_settings
from s3.policies.acl import (
    Acl,
    acl_of_headers,
    acl_xml,
    bind,
    granted_accounts,
    parse_acl,
    without_owner,
)
from s3.protocol.documents import parse_document
from s3.protocol.messages import Response
from s3.protocol.version_ids import version_headers
from s3.protocol.xml import element, xml_response
from s3.request import Context, Parsed, S3Request, find_bucket, parse_fairly

_MAX_BODY_BYTES = 64 * 1024
_MAX_OWNERSHIP_BYTES = 4096


async def get_bucket_acl(context: Context, request: S3Request) -> Response:
    """GetBucketAcl."""
    bucket = await find_bucket(request)
    xml = await _acl_xml(context, bucket, ownership_of(bucket))
    return xml_response("AccessControlPolicy", xml)


async def get_object_acl(context: Context, request: S3Request) -> Response:
    """GetObjectAcl."""
    bucket = await find_bucket(request)
    version = (await request.access.find_version(request.target)).version
    xml = await _acl_xml(context, bucket, ownership_of(bucket, decode(version.attributes)))
    return xml_response("AccessControlPolicy", xml, *version_headers(bucket, version))


async def _acl_xml(context: Context, bucket: Bucket, ownership: Ownership) -> str:
    """Formats an ACL. A removed account appears as its id, so that it is not mistaken for a new one of that name."""
    acl = private_acl(ownership.owner_id) if ownership.acl is None else ownership.acl
    names = {bucket_owner_id(bucket): bucket.owner}
    for account_id in sorted({ownership.owner_id, *granted_accounts(acl)} - names.keys()):
        name = principal_name(account_id)
        if await context.find_id(name, "") == account_id:
            names[account_id] = name
    return acl_xml(acl, ownership.owner_id, names)


class PutAcl(Parsed, frozen=True):
    """The arguments of PutBucketAcl and PutObjectAcl. `owner` is the one that the document names, if any."""

    acl: Acl
    owner: str | None


async def parse_put_acl(context: Context, request: S3Request) -> PutAcl:
    """Parses the new ACL, which is either in the headers or in the body. Raises S3Error."""
    acl = acl_of_headers(request.headers)
    owner = None
    if acl is None:
        body = await request.body().read_all(_MAX_BODY_BYTES)
        parsed = await parse_fairly(context, parse_acl, body)
        acl, owner = parsed
    elif request.raw_body.length != 0 and await request.body().read_all(_MAX_BODY_BYTES):
        raise S3Error("UnexpectedContent", "An ACL must be either in the headers or in the body.")
    arguments = acl_arguments(acl, request.headers.get(b"x-amz-acl"), request.identity.owner)
    return PutAcl(acl, owner, needs=[request.target.given(arguments)])


async def put_bucket_acl(context: Context, request: S3Request, parsed: PutAcl) -> Response:
    """PutBucketAcl."""
    owner_id = bucket_owner_id(await find_bucket(request))
    ids = await find_grantees(context, parsed.acl)

    def change(settings: BucketSettings) -> BucketSettings:
        kept = without_ignored_grants(context, request, settings.block, parsed.acl)
        acl = _accepted(replace(parsed, acl=kept), ids, settings, owner_id, owner_id)
        return replace(settings, acl=acl)

    return await write_settings(context, request, change, 200)


async def put_object_acl(context: Context, request: S3Request, parsed: PutAcl) -> Response:
    """PutObjectAcl. It never changes the owner."""
    bucket = await find_bucket(request)
    settings = settings_of(bucket)
    ids = await find_grantees(context, parsed.acl)
    kept = without_ignored_grants(context, request, settings.block, parsed.acl)

    def change(meta: ObjectMeta) -> ObjectMeta:
        owner_id = ownership_of(bucket, meta).owner_id
        acl = _accepted(replace(parsed, acl=kept), ids, settings, owner_id, bucket_owner_id(bucket))
        return replace(meta, acl=acl)

    return await write_attributes(context, request, parsed.needs[0], CauseName.ACL, change)


def _accepted(
    parsed: PutAcl,
    ids: Mapping[str, str],
    settings: BucketSettings,
    owner_id: str,
    bucket_owner: str,
) -> Acl | None:
    """Returns the ACL in its stored form. Raises S3Error if the bucket refuses it, or if it names another owner."""
    if settings.ownership == ENFORCED:
        raise S3Error("AccessControlListNotSupported")
    if parsed.owner not in {None, owner_id, principal_name(owner_id)}:
        raise S3Error("AccessDenied", reason="the ACL names another owner")
    acl = bind(parsed.acl, ids, owner_id, bucket_owner)
    check_acl(settings, acl, bucket_owner)
    return None if acl == private_acl(owner_id) else acl


async def get_ownership_controls(_context: Context, request: S3Request) -> Response:
    """GetBucketOwnershipControls."""
    ownership = settings_of(await find_bucket(request)).ownership
    if not ownership:
        raise S3Error("OwnershipControlsNotFoundError", BucketName=request.bucket)
    rule = f"<Rule>{element('ObjectOwnership', ownership)}</Rule>"
    return xml_response("OwnershipControls", rule)


class PutOwnership(Parsed, frozen=True):
    """The arguments of PutBucketOwnershipControls."""

    ownership: str


async def parse_put_ownership(_context: Context, request: S3Request) -> PutOwnership:
    """Parses PutBucketOwnershipControls. Raises S3Error."""
    body = await request.body().read_all(_MAX_OWNERSHIP_BYTES)
    rules = parse_document(body, "OwnershipControls").all("Rule")
    ownership = rules[0].get("ObjectOwnership") if len(rules) == 1 else None
    if ownership not in OWNERSHIPS:
        raise S3Error("MalformedXML")
    need = request.target.given({"s3:x-amz-object-ownership": ownership})
    return PutOwnership(ownership, needs=[need])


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
    owner_id = bucket_owner_id(await find_bucket(request))

    def change(settings: BucketSettings) -> BucketSettings:
        if ownership == ENFORCED and without_owner(settings.acl or (), owner_id):
            raise S3Error("InvalidBucketAclWithObjectOwnership")
        return replace(settings, ownership=ownership)

    return await write_settings(context, request, change, status)

"""Operations that create, list and delete buckets, and the fixed responses for unsupported configurations."""

import re
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial

import msgspec
from msgspec.structs import astuple, replace

from cluster.base.errors import BucketDeletedError, ExistsError
from cluster.base.ids import DEFAULT_ACCOUNT
from cluster.objects.model import Bucket, Versioning
from cluster.objects.snapshot_names import parse_readable_name
from s3.authorization.arguments import acl_arguments
from s3.buckets.fixed_settings import find_fixed_settings
from s3.buckets.ownership import (
    ENFORCED,
    OWNERSHIPS,
    bucket_owner_id,
    find_grantees,
    private_acl,
    without_ignored_grants,
)
from s3.buckets.provenance import PROVENANCE_SETTING
from s3.buckets.settings import BucketSettings, PublicBlock, encode_settings, settings_of
from s3.errors import S3Error, invalid_argument
from s3.objects.imports import (
    CALLER_ACCOUNT,
    CREATED_HEADER,
    FIRST_PROVENANCE,
    OTHER_ACCOUNTS,
    PROVENANCE_HEADER,
    TAKES_IMPORTS,
    WITH_IDS,
)
from s3.objects.lock import LockDefaults
from s3.objects.tags import MAX_BUCKET_TAGS, parse_tag_set
from s3.ops.provenance import note_deleted_copy, parse_provenance
from s3.policies.acl import account_xml, acl_of_headers, bind, names_grantees, without_owner
from s3.protocol.documents import parse_boolean, parse_document
from s3.protocol.messages import Response
from s3.protocol.names import check_bucket_name
from s3.protocol.xml import XML_TYPE, element, timestamp, xml_response
from s3.request import (
    DEFAULT_S3_REGION,
    Context,
    Need,
    Parsed,
    S3Request,
    find_bucket,
    parse_count,
    parse_fairly,
)

_IGNORING_ACLS = PublicBlock(ignore_acls=True)  # see Context.ignores_public_acls
_MAX_CONFIGURATION_BYTES = 64 * 1024
_LOCK = b"x-amz-bucket-object-lock-enabled"
_REGION = re.compile(r"[A-Za-z0-9._:-]{0,64}")
_MAX_BUCKETS = 10_000
_LEAST_READ = 100  # buckets at a time, because those of other accounts are skipped
_MOST_READ = 1000  # other requests are served between two pages
_BEYOND_NAMES = 64  # characters; no bucket's name is as long
_END_OF_LIST = "<IsTruncated>false</IsTruncated>"


# The root element and content of the response for each configuration that is always empty.
EMPTY_CONFIGURATIONS: Mapping[str, tuple[str, str]] = {
    "GetBucketAccelerateConfiguration": ("AccelerateConfiguration", ""),
    "GetBucketLogging": ("BucketLoggingStatus", ""),
    "GetBucketNotificationConfiguration": ("NotificationConfiguration", ""),
    "GetBucketRequestPayment": ("RequestPaymentConfiguration", "<Payer>BucketOwner</Payer>"),
    "ListBucketAnalyticsConfigurations": ("ListBucketAnalyticsConfigurationsResult", _END_OF_LIST),
    "ListBucketInventoryConfigurations": ("ListInventoryConfigurationsResult", _END_OF_LIST),
    "ListBucketMetricsConfigurations": ("ListMetricsConfigurationsResult", _END_OF_LIST),
    "ListBucketIntelligentTieringConfigurations": (
        "ListBucketIntelligentTieringConfigurationsOutput",
        _END_OF_LIST,
    ),
}
# The error codes for the configurations whose absence is an error.
NOT_CONFIGURED = {
    "GetBucketReplication": "ReplicationConfigurationNotFoundError",
    "GetBucketWebsite": "NoSuchWebsiteConfiguration",
}


class ListedBucket(msgspec.Struct, frozen=True):
    """An entry of ListBuckets."""

    name: str
    created_ms: int
    region: str


async def list_buckets(context: Context, request: S3Request) -> Response:
    """ListBuckets. Buckets are sorted by name, and the continuation token is the last name returned."""
    buckets = await find_own_buckets(
        context, request, lambda name: request.access.allows(Need(request.target.action, name))
    )
    return await bucket_list_response(context, request, buckets)


async def find_own_buckets(
    context: Context, request: S3Request, is_shown: Callable[[str], bool]
) -> list[ListedBucket]:
    """Returns the buckets of the caller's account for ListBuckets: more than its limit, unless these are all."""
    owner = request.identity.owner
    query = request.query
    limit = _bucket_limit(request)
    prefix = query.get("prefix")
    after = query.get("continuation-token") or ""
    buckets: list[ListedBucket] = []
    page_size = min(max(limit + 1, _LEAST_READ), _MOST_READ)
    while len(buckets) <= limit:
        page = await context.objects.list_buckets(
            prefix=(prefix or "")[:_BEYOND_NAMES], after=after[:_BEYOND_NAMES], limit=page_size
        )
        shown = [bucket for bucket in page if bucket.owner == owner and is_shown(bucket.name)]
        for bucket, fixed in await find_fixed_settings(context, shown):
            region = _region_of(context, request, fixed.location)
            is_in_region = query.get("bucket-region") in {None, "", region}
            if is_in_region and fixed.owner_id == request.identity.owner_id:
                buckets.append(ListedBucket(bucket.name, bucket.created_ms, region))
        if len(page) < page_size:
            break
        after = page[-1].name
    return buckets


async def bucket_list_response(
    context: Context, request: S3Request, buckets: Sequence[ListedBucket]
) -> Response:
    """Formats the result of `find_own_buckets`."""
    owner = request.identity.owner
    limit = _bucket_limit(request)
    rows = [
        f"<Bucket>{element('Name', bucket.name)}{element('CreationDate', timestamp(bucket.created_ms))}"
        f"{element('BucketRegion', bucket.region)}</Bucket>"
        for bucket in buckets[:limit]
    ]
    xml = f"<Owner>{account_xml(owner)}</Owner><Buckets>{''.join(rows)}</Buckets>"
    if len(buckets) > limit:
        xml += element("ContinuationToken", buckets[limit - 1].name)
    xml += element("Prefix", request.query.get("prefix"))
    response = xml_response("ListAllMyBucketsResult", xml)
    # The other accounts are tenants, which must not learn of each other.
    if request.headers.get(OTHER_ACCOUNTS.encode()) and owner == DEFAULT_ACCOUNT:
        answer = b"true" if await _has_other_owners(context, owner) else b"false"
        response.headers.append((OTHER_ACCOUNTS.encode(), answer))
    return response


async def _has_other_owners(context: Context, owner: str) -> bool:
    after = ""
    while page := await context.objects.list_buckets(prefix="", after=after, limit=_MOST_READ):
        if any(bucket.owner != owner for bucket in page):
            return True
        after = page[-1].name
    return False


def _bucket_limit(request: S3Request) -> int:
    limit_text = request.query.get("max-buckets")
    limit = parse_count(limit_text, "max-buckets") if limit_text else _MAX_BUCKETS
    if not 1 <= limit <= _MAX_BUCKETS:
        raise invalid_argument("max-buckets", limit_text)
    return limit


class CreateBucket(Parsed, frozen=True):
    """The arguments of CreateBucket."""

    settings: BucketSettings


async def parse_create_bucket(context: Context, request: S3Request) -> CreateBucket:
    """Parses CreateBucket. Each setting of the new bucket needs its own permission. Raises S3Error."""
    check_bucket_name(request.bucket)
    if parse_readable_name(request.bucket) is not None:
        message = "Names of this form are reserved for snapshots."
        raise S3Error("InvalidBucketName", message, BucketName=request.bucket)
    has_lock = bool(parse_boolean(request.headers.get(_LOCK), _LOCK.decode(), "InvalidArgument"))
    ownership = request.headers.get(b"x-amz-object-ownership") or ""
    if ownership and ownership not in OWNERSHIPS:
        raise invalid_argument("x-amz-object-ownership", ownership)
    owner = request.identity.owner
    acl = acl_of_headers(request.headers)
    settings = BucketSettings(
        acl=acl,
        owner_id="" if request.identity.owner_id == owner else request.identity.owner_id,
        ownership=ownership,
        lock=LockDefaults(enabled=has_lock),
    )
    if ownership == ENFORCED and names_grantees(without_owner(acl or (), owner)):
        raise S3Error("InvalidBucketAclWithObjectOwnership")
    if request.raw_body.length != 0:
        body = await request.body().read_all(_MAX_CONFIGURATION_BYTES)
        parse = partial(_with_configuration, settings, region=context.region)
        settings = await parse_fairly(context, parse, body)
    if request.identity.is_every_owner and (text := request.headers.get(FIRST_PROVENANCE.encode())):
        settings = PROVENANCE_SETTING.set_to(parse_provenance(text, request.identity))(settings)
    named = {"s3:locationconstraint": settings.location, "s3:x-amz-object-ownership": ownership}
    arguments = {key: value for key, value in named.items() if value}
    if settings.location == DEFAULT_S3_REGION:
        settings = replace(settings, location="")
    if acl is not None:
        arguments |= acl_arguments(acl, request.headers.get(b"x-amz-acl"), owner)
    is_needed = {
        "s3:CreateBucket": True,
        "s3:PutBucketAcl": names_grantees(acl),
        "s3:PutBucketObjectLockConfiguration": has_lock,
        "s3:PutBucketVersioning": has_lock,
        "s3:PutBucketOwnershipControls": bool(ownership),
        "s3:TagResource": bool(settings.tags),
    }
    needs = [
        Need(action, request.bucket, arguments=arguments)
        for action, applies in is_needed.items()
        if applies
    ]
    return CreateBucket(settings, needs=needs)


async def create_bucket(
    context: Context, request: S3Request, parsed: CreateBucket, *, may_repeat: bool = True
) -> Response:
    """CreateBucket.

    As in AWS, repeating it succeeds in us-east-1 if the caller already owns the bucket and it has the requested
    settings, unless `may_repeat` is false.
    """
    settings = parsed.settings
    owner_id = request.identity.owner_id
    if settings.acl is not None:
        ids = await find_grantees(context, settings.acl)
        kept = without_ignored_grants(context, request, _IGNORING_ACLS, settings.acl)
        acl = bind(kept, ids, owner_id, owner_id)
        settings = replace(settings, acl=None if acl == private_acl(owner_id) else acl)
    if not await _create(context, request, settings):
        existing = await context.objects.get_bucket(request.bucket)
        if bucket_owner_id(existing) != owner_id:
            raise S3Error("BucketAlreadyExists", BucketName=request.bucket)
        is_repeatable = may_repeat and request.region(context) == DEFAULT_S3_REGION
        if not (is_repeatable and _has_settings(existing, settings)):
            raise S3Error("BucketAlreadyOwnedByYou", BucketName=request.bucket)
    return Response(status=200, headers=[(b"Location", f"/{request.bucket}".encode())])


async def _create(context: Context, request: S3Request, settings: BucketSettings) -> bool:
    versioning = Versioning.ENABLED if settings.lock.enabled else Versioning.UNVERSIONED
    # The copy of a bucket gets the block of its original.
    if context.ignores_public_acls and PROVENANCE_SETTING.within(settings) is None:
        settings = replace(settings, block=_IGNORING_ACLS, has_block=True)
    owner = request.identity.owner
    creator = request.identity.user
    quota = await context.objects.first_quota(owner, creator)
    try:
        await context.objects.create_bucket(
            request.bucket, owner, encode_settings(settings), versioning, quota, creator
        )
    except ExistsError:
        return False
    return True


def _with_configuration(settings: BucketSettings, body: bytes, region: str) -> BucketSettings:
    """Applies a CreateBucketConfiguration. Raises S3Error if it is invalid or contradicts the configured region."""
    if not body.strip():
        return settings
    root = parse_document(body, "CreateBucketConfiguration")
    location = root.get("LocationConstraint") or ""
    is_other_region = location and region and location != region
    if is_other_region or not _REGION.fullmatch(location):
        raise S3Error("InvalidLocationConstraint", LocationConstraint=location)
    tags = parse_tag_set(root.child("Tags"), MAX_BUCKET_TAGS)
    return replace(settings, tags=tags, location=location)


def _has_settings(bucket: Bucket, wanted: BucketSettings) -> bool:
    """Returns whether a bucket has every setting of S3 in which `wanted` differs from the default."""
    wanted = replace(wanted, extensions={})
    fields = zip(
        astuple(wanted), astuple(BucketSettings()), astuple(settings_of(bucket)), strict=True
    )
    return all(value in (default, present) for value, default, present in fields)


def _region_of(context: Context, request: S3Request, location: str) -> str:
    """Returns the configured region, or else the bucket's location constraint, or else the signature's region."""
    return context.region or location or request.region(context)


async def head_bucket(context: Context, request: S3Request) -> Response:
    """HeadBucket."""
    bucket = await find_bucket(request)
    headers = [
        (
            b"x-amz-bucket-region",
            _region_of(context, request, settings_of(bucket).location).encode(),
        ),
        (b"x-amz-access-point-alias", b"false"),
        (TAKES_IMPORTS.encode(), WITH_IDS.encode()),
        XML_TYPE,
    ]
    if request.identity.access_key:
        headers.append((CALLER_ACCOUNT.encode(), request.identity.owner.encode()))
        headers.append((CREATED_HEADER.encode(), b"%d" % bucket.created_ms))
        if provenance := PROVENANCE_SETTING.of(bucket):
            headers.append((PROVENANCE_HEADER.encode(), provenance.text.encode()))
    return Response(status=200, headers=headers)


async def delete_bucket(context: Context, request: S3Request) -> Response:
    """DeleteBucket.

    It also succeeds if it completes an interrupted deletion, since that is usually the same client's retry after a 503.
    """
    with suppress(BucketDeletedError):
        bucket = await find_bucket(request)
        await note_deleted_copy(context, bucket)
        await context.objects.delete_bucket(bucket)
    return Response(status=204)


async def get_bucket_location(context: Context, request: S3Request) -> Response:
    """GetBucketLocation. As in AWS, the location is empty for us-east-1."""
    bucket = await find_bucket(request)
    region = _region_of(context, request, settings_of(bucket).location)
    named = "" if region == DEFAULT_S3_REGION else region
    return xml_response("LocationConstraint", named)


async def empty_configuration(_context: Context, request: S3Request) -> Response:
    """Returns an empty configuration, or NoSuchConfiguration if the query asks for one entry by its id."""
    await find_bucket(request)
    if "id" in request.query:
        raise S3Error("NoSuchConfiguration", BucketName=request.bucket)
    root, body = EMPTY_CONFIGURATIONS[request.route.operation]
    return xml_response(root, body)


async def not_configured(_context: Context, request: S3Request) -> Response:
    """Raises the error that SDKs expect when an existing bucket does not have the requested configuration."""
    await find_bucket(request)
    raise S3Error(NOT_CONFIGURED[request.route.operation], BucketName=request.bucket)

"""Operations on a bucket's versioning, CORS, lifecycle and default encryption settings."""

from collections.abc import Callable

from msgspec.structs import replace

from cluster.objects.model import Bucket, Snapshots, Versioning
from cluster.objects.tier_storage import TIER_KIND, NamedTier
from s3.buckets.cors import cors_xml, parse_cors
from s3.buckets.encryption import BucketEncryption, bucket_encryption_xml, parse_bucket_encryption
from s3.buckets.history import with_lifecycle, with_versioning_begun
from s3.buckets.lifecycle import LifecycleRule, lifecycle_xml, parse_lifecycle
from s3.buckets.replication import REPLICATION
from s3.buckets.settings import BucketSettings, change_settings, settings_of
from s3.buckets.transitions import DEFAULT_MINIMUM, MINIMUMS
from s3.errors import S3Error, invalid_argument
from s3.ops.updates import write_settings
from s3.protocol.documents import parse_document
from s3.protocol.messages import Response
from s3.protocol.xml import element, xml_response
from s3.request import Context, S3Request, find_bucket, parse_fairly, parse_large_body

_MAX_VERSIONING_BYTES = 4096
_STATUS = {Versioning.ENABLED: "Enabled", Versioning.SUSPENDED: "Suspended"}
_MAX_CORS_BYTES = 64 * 1024
_MAX_ENCRYPTION_BYTES = 4096
MAX_LIFECYCLE_BYTES = 1 << 20
# The size below which objects are not transitioned.
_MINIMUM_SIZE = b"x-amz-transition-default-minimum-object-size"


def parse_versioning(body: bytes) -> tuple[Versioning, bool]:
    """Parses a VersioningConfiguration to its mode and whether it explicitly disables MfaDelete. Raises S3Error."""
    root = parse_document(body, "VersioningConfiguration")
    mfa = root.get("MfaDelete")
    status = root.get("Status")
    if mfa not in {None, "Enabled", "Disabled"}:
        raise S3Error("MalformedXML")
    # Ignoring this would leave versions without the protection that the client asked for.
    if mfa == "Enabled":
        raise S3Error("NotImplemented", "MfaDelete is not supported.")
    if status is None:
        raise S3Error("IllegalVersioningConfigurationException")
    for versioning, name in _STATUS.items():
        if status == name:
            return versioning, mfa is not None
    raise S3Error("MalformedXML")


async def put_bucket_versioning(context: Context, request: S3Request) -> Response:
    """PutBucketVersioning. The new mode is in force on every node before the response is sent."""
    body = await request.body().read_all(_MAX_VERSIONING_BYTES)
    if not body:
        raise S3Error("MissingRequestBodyError")
    versioning, names_mfa = await parse_large_body(context, parse_versioning, body)
    bucket = await find_bucket(request)
    if versioning is not Versioning.ENABLED and (reason := _needs_versioning(bucket)):
        raise S3Error(
            "InvalidBucketState",
            f"{reason} configuration is present on this bucket, so the versioning state cannot be changed.",
        )
    if bucket.versioning is Versioning.UNVERSIONED:
        note = change_settings(lambda settings: with_versioning_begun(settings, context.now()))
        bucket = await context.objects.change_bucket(bucket, note)
    changed = await context.objects.set_versioning(bucket, versioning)
    if versioning is not Versioning.ENABLED and _needs_versioning(changed):
        # A concurrent request has added such a configuration.
        await context.objects.set_versioning(changed, Versioning.ENABLED)
    if names_mfa and not settings_of(changed).shows_mfa_delete:
        show = change_settings(lambda settings: replace(settings, shows_mfa_delete=True))
        await context.objects.change_bucket(changed, show)
    return Response(status=200)


def _needs_versioning(bucket: Bucket) -> str:
    """Names a configuration of the bucket that requires versioning, or returns ""."""
    if settings_of(bucket).lock.enabled:
        return "An Object Lock"
    return "A replication" if REPLICATION.of(bucket) else ""


async def get_bucket_versioning(_context: Context, request: S3Request) -> Response:
    """GetBucketVersioning. The document is empty if versioning was never configured."""
    bucket = await find_bucket(request)
    xml = element("Status", _STATUS.get(bucket.versioning))
    xml += element("MfaDelete", "Disabled" if settings_of(bucket).shows_mfa_delete else None)
    return xml_response("VersioningConfiguration", xml)


async def get_bucket_cors(_context: Context, request: S3Request) -> Response:
    """GetBucketCors."""
    rules = settings_of(await find_bucket(request)).cors
    if not rules:
        raise S3Error("NoSuchCORSConfiguration", BucketName=request.bucket)
    return xml_response("CORSConfiguration", cors_xml(rules))


async def put_bucket_cors(context: Context, request: S3Request) -> Response:
    """PutBucketCors."""
    body = await request.body().read_all(_MAX_CORS_BYTES)
    rules = await parse_fairly(context, parse_cors, body)
    return await write_settings(
        context, request, lambda settings: replace(settings, cors=rules), 200
    )


async def delete_bucket_cors(context: Context, request: S3Request) -> Response:
    """DeleteBucketCors."""
    return await write_settings(context, request, lambda settings: replace(settings, cors=()), 204)


async def get_bucket_encryption(_context: Context, request: S3Request) -> Response:
    """GetBucketEncryption."""
    settings = settings_of(await find_bucket(request))
    if settings.encryption == BucketEncryption():
        raise S3Error("ServerSideEncryptionConfigurationNotFoundError", BucketName=request.bucket)
    xml = bucket_encryption_xml(settings.encryption)
    return xml_response("ServerSideEncryptionConfiguration", xml)


async def put_bucket_encryption(context: Context, request: S3Request) -> Response:
    """PutBucketEncryption."""
    rule = parse_bucket_encryption(await request.body().read_all(_MAX_ENCRYPTION_BYTES))
    return await write_settings(
        context, request, lambda settings: replace(settings, encryption=rule), 200
    )


async def delete_bucket_encryption(context: Context, request: S3Request) -> Response:
    """DeleteBucketEncryption."""
    return await write_settings(
        context, request, lambda settings: replace(settings, encryption=BucketEncryption()), 204
    )


async def get_bucket_lifecycle(_context: Context, request: S3Request) -> Response:
    """GetBucketLifecycleConfiguration."""
    settings = settings_of(await find_bucket(request))
    if not settings.lifecycle:
        raise S3Error("NoSuchLifecycleConfiguration", BucketName=request.bucket)
    minimum = (_MINIMUM_SIZE, settings.transition_minimum.encode())
    return xml_response("LifecycleConfiguration", lifecycle_xml(settings.lifecycle), minimum)


async def put_bucket_lifecycle(context: Context, request: S3Request) -> Response:
    """PutBucketLifecycleConfiguration."""
    body = await request.body().read_all(MAX_LIFECYCLE_BYTES)
    rules = await parse_large_body(context, parse_lifecycle, body)
    return await write_lifecycle(context, request, rules)


async def write_lifecycle(
    context: Context, request: S3Request, rules: tuple[LifecycleRule, ...]
) -> Response:
    """Completes PutBucketLifecycleConfiguration with the rules of its body."""
    minimum = request.headers.get(_MINIMUM_SIZE) or DEFAULT_MINIMUM
    if minimum not in MINIMUMS:
        raise invalid_argument(_MINIMUM_SIZE.decode(), minimum)
    storage_classes = {name for rule in rules for name in rule.storage_classes}
    snapshots = (await find_bucket(request)).snapshots or Snapshots()
    is_protected = snapshots.may_keep_versions or bool(snapshots.schedule)
    if is_protected and any(rule.enabled and rule.storage_classes for rule in rules):
        raise S3Error(
            "InvalidRequest",
            "The bucket has snapshots or a schedule for them, and a snapshot cannot keep objects that move to a tier.",
        )
    for name in storage_classes:
        if name not in await context.find_registered(TIER_KIND, NamedTier):
            raise S3Error(
                "InvalidStorageClass",
                "The storage class of a transition must be a tier, which an administrator "
                "adds with `storectl tier add`.",
                StorageClassRequested=name,
            )
    response = await write_settings(
        context, request, _replacing_rules(context, rules, minimum), 200
    )
    response.headers.append((_MINIMUM_SIZE, minimum.encode()))
    return response


async def delete_bucket_lifecycle(context: Context, request: S3Request) -> Response:
    """DeleteBucketLifecycle."""
    return await write_settings(context, request, _replacing_rules(context, (), ""), 204)


def _replacing_rules(
    context: Context, rules: tuple[LifecycleRule, ...], minimum: str
) -> Callable[[BucketSettings], BucketSettings]:
    def change(settings: BucketSettings) -> BucketSettings:
        changed = with_lifecycle(settings, rules, context.now(), context.day_seconds)
        return replace(changed, transition_minimum=minimum)

    return change

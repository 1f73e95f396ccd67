"""PutBucketVersioning and GetBucketVersioning."""

from msgspec.structs import replace

from cluster.objects.model import Versioning
from s3.buckets.settings import change_settings, settings_of
from s3.documents import parse_document
from s3.errors import S3Error
from s3.messages import Response
from s3.request import Context, S3Request, find_bucket
from s3.xml import element, xml_response

_MAX_CONFIGURATION_BYTES = 4096
_STATUS = {Versioning.ENABLED: "Enabled", Versioning.SUSPENDED: "Suspended"}


def parse_versioning(body: bytes) -> tuple[Versioning, bool]:
    """Parses the mode in a VersioningConfiguration, and whether it says that MfaDelete is disabled. Raises S3Error."""
    root = parse_document(body, "VersioningConfiguration")
    mfa, status = root.get("MfaDelete"), root.get("Status")
    if mfa not in {None, "Enabled", "Disabled"}:
        raise S3Error("MalformedXML")
    if (
        mfa == "Enabled"
    ):  # to ignore it would leave versions without the protection that was asked for
        raise S3Error("NotImplemented", "MfaDelete is not supported.")
    if status is None:
        raise S3Error("IllegalVersioningConfigurationException")
    for versioning, name in _STATUS.items():
        if status == name:
            return versioning, mfa is not None
    raise S3Error("MalformedXML")


async def put_bucket_versioning(context: Context, request: S3Request) -> Response:
    """PutBucketVersioning. The new mode is in force on every node before the answer."""
    body = await request.body().read_all(_MAX_CONFIGURATION_BYTES)
    if not body:
        raise S3Error("MissingRequestBodyError")
    versioning, names_mfa = parse_versioning(body)
    bucket = await find_bucket(request)
    if settings_of(bucket).lock.enabled and versioning is not Versioning.ENABLED:
        raise S3Error(
            "InvalidBucketState",
            "An Object Lock configuration is present on this bucket, so the versioning state cannot be changed.",
        )
    changed = await context.objects.set_versioning(bucket, versioning)
    if settings_of(changed).lock.enabled and versioning is not Versioning.ENABLED:
        # The lock was put there at the same time.
        await context.objects.set_versioning(changed, Versioning.ENABLED)
    if names_mfa and not settings_of(changed).shows_mfa_delete:
        show = change_settings(lambda settings: replace(settings, shows_mfa_delete=True))
        await context.objects.change_bucket(changed, show)
    return Response(status=200)


async def get_bucket_versioning(_context: Context, request: S3Request) -> Response:
    """GetBucketVersioning. The answer is empty where the mode was never set."""
    bucket = await find_bucket(request)
    xml = element("Status", _STATUS.get(bucket.versioning))
    xml += element("MfaDelete", "Disabled" if settings_of(bucket).shows_mfa_delete else None)
    return xml_response("VersioningConfiguration", xml)

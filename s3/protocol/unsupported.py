"""Refuses the headers and query parameters that an operation would otherwise ignore.

A request that changes something may only have the x-amz-* headers and preconditions that its operation accepts, so a
feature that S3 gains later is refused without a change here. The proprietary extensions of other servers are refused in
all requests.
"""

from s3.errors import S3Error, invalid_argument
from s3.protocol.checksums import ALGORITHMS
from s3.protocol.messages import RequestHead

_METADATA = "x-amz-meta-"
_REPLICATION_STATUS = "x-amz-replication-status"
# The beginnings of the paths that MinIO serves in addition to S3.
MINIO_PATHS = (
    b"/minio/health/",
    b"/minio/admin/v",
    b"/minio/kms/v",
    b"/minio/metrics/v",
    b"/minio/v2/metrics/",
)


def _amz(*names: str) -> frozenset[str]:
    return frozenset(f"x-amz-{name}" for name in names)


# The groups from which the table of operations composes what each operation accepts. Headers are in lower case.
BODY_CHECKSUMS = frozenset(algorithm.header.decode() for algorithm in ALGORITHMS.values())
ETAG_CONDITIONS = frozenset({"if-match", "if-none-match"})
GRANTS = _amz(
    "acl",
    *(
        f"grant-{permission}"
        for permission in ("full-control", "read", "read-acp", "write", "write-acp")
    ),
)
_CUSTOMER_KEY = [
    f"server-side-encryption-customer-{name}" for name in ("algorithm", "key", "key-md5")
]
# Several clients repeat these for each part of an upload, and for its completion.
UPLOAD_ATTRIBUTES = _amz(
    "meta-",
    "storage-class",
    "tagging",
    "server-side-encryption",
    "server-side-encryption-aws-kms-key-id",
    "server-side-encryption-bucket-key-enabled",
    "server-side-encryption-context",
    *_CUSTOMER_KEY,
    "website-redirect-location",
)
NEW_OBJECT = (
    UPLOAD_ATTRIBUTES
    | GRANTS
    | _amz("object-lock-legal-hold", "object-lock-mode", "object-lock-retain-until-date")
)
COPY_SOURCE = _amz(
    "copy-source",
    "copy-source-if-match",
    "copy-source-if-modified-since",
    "copy-source-if-none-match",
    "copy-source-if-unmodified-since",
    "source-expected-bucket-owner",
    *(f"copy-source-{name}" for name in _CUSTOMER_KEY),
)
# The AWS Common Runtime splits a large PUT or copy into an upload, and repeats these with all of its requests. The
# copied parts and the completion evaluate them.
SPLIT_REQUEST = (COPY_SOURCE - _amz("copy-source")) | _amz("mp-object-size")
# Other servers have extensions with these names, but in the URL of an object they are the parameters of a web page.
PAGE_PARAMETERS = frozenset({"append", "billing", "compose", "events", "layout", "usage"})

_ACCEPTED_EVERYWHERE = _amz(
    # These sign, frame or trace a request, or are honoured by every operation.
    "algorithm",
    "api-version",
    "cf-id",
    "content-sha256",
    "credential",
    "date",
    "decoded-content-length",
    "expected-bucket-owner",
    "expires",
    "region-set",
    "security-token",
    "signature",
    "signedheaders",
    "te",
    "trailer",
    "user-agent",
    # These qualify another header, and have no effect without it.
    "checksum-algorithm",
    "checksum-mode",
    "checksum-type",
    "sdk-checksum-algorithm",
    "metadata-directive",
    "object-annotation-directive",
    "tagging-directive",
    # These give consent, and do not request a feature.
    "bypass-governance-retention",
    "request-payer",
    # Clients that change metadata send back the headers of a response.
    "bucket-region",
    "expiration",
    "id-2",
    "mp-parts-count",
    "replication-status",
    "request-id",
    "restore",
    "tagging-count",
    "version-id",
)
# These restrict a change, so ignoring one would change too much (RFC 9110, 13.1 and 14.5).
_RESTRICTING_HEADERS = ETAG_CONDITIONS | {"content-range", "if-unmodified-since"}
_RESTRICTING_PARAMETERS = frozenset({"delimiter", "partNumber", "prefix", "versionId"})
# These need no header, because they ask for nothing, or are read from the query.
_PLAIN_PARAMETERS = _amz("api-version", "cf-id", "request-payer", "security-token", "user-agent")
_SIGNING_PARAMETERS = _amz(
    "algorithm", "content-sha256", "credential", "date", "expires", "signature", "signedheaders"
)
# With these values, a header asks for the default behaviour.
_DEFAULT_VALUES = frozenset({b"", b"false"})
_DEFAULT_HEADERS = frozenset({(b"x-amz-bucket-namespace", b"global")})

_EXTENSION_PREFIXES = (
    # MinIO
    "x-minio-",
    "minio-",
    "x-amz-meta-snowball-auto-extract",
    "x-amz-meta-minio-snowball-",
    # Ceph
    "x-rgw-",
    "rgwx-",
    # Google Cloud Storage
    "x-goog-",
    # Cloudflare R2
    "cf-copy-destination-",
    "cf-create-bucket-",
    # OpenStack Swift
    "x-delete-after",
    "x-delete-at",
    "x-object-manifest",
    "x-object-meta-",
    "x-symlink-",
    # Other servers
    "x-bz-",
    "x-cos-",
    "x-emc-",
    "x-gmt-",
    "x-ntap-sg-",
    "x-obs-",
    "x-oss-",
    "x-scal-",
    "x-seaweedfs-",
    "x-tigris-",
    "x-tos-",
    "x-wasabi-",
    "ibm-sse-",
    "retention-expiration-date",
    "retention-legal-hold-id",
    "retention-period",
)
# Google's libraries and proxies add these to every request.
_HARMLESS_PREFIXES = (
    "x-goog-api-client",
    "x-goog-authenticated-user-",
    "x-goog-gcs-idempotency-token",
    "x-goog-iap-",
    "x-goog-project-id",
    "x-goog-user-project",
)
_EXTENSION_PARAMETERS = frozenset(
    {
        # MinIO
        "events",
        "lambdaArn",
        "replication-check",
        "replication-metrics",
        "replication-reset",
        "replication-reset-status",
        # Ceph
        "append",
        "bulk-delete",
        "extract-archive",
        "layout",
        "mdsearch",
        "usage",
        # Google Cloud Storage
        "billing",
        "compose",
        "defaultObjectAcl",
        "encryptionConfig",
        "generation",
        "ifGenerationMatch",
        "ifMetagenerationMatch",
        "storageClass",
        "websiteConfig",
        # Alibaba OSS
        "objectMeta",
        "symlink",
    }
)


def refuse_unsupported(head: RequestHead, accepted: frozenset[str]) -> None:
    """Checks that an operation ignores no header or query parameter that asks for something.

    Args:
        head: The request, including the headers that a presigned URL carries.
        accepted: The headers and parameters that the operation accepts, beyond those that all operations do.

    Raises:
        S3Error: NotImplemented for a header or an extension; as in S3, InvalidRequest for a checksum, and
            InvalidArgument for a parameter of another operation, or one that stands for a header.
    """
    is_change = head.method not in {"GET", "HEAD"}
    if not head.headers.are_plain:
        _refuse_headers(head, accepted, is_change=is_change)
    if head.parameters:
        _refuse_parameters(head, accepted, is_change=is_change)


def _refuse_headers(head: RequestHead, accepted: frozenset[str], *, is_change: bool) -> None:
    for raw_name, value in head.headers.items:
        name = raw_name.decode("latin-1")
        if name in accepted or name in _ACCEPTED_EVERYWHERE:
            continue
        is_refused = is_extension(name) or (is_change and _is_feature(name, accepted))
        if is_refused and not _is_default(raw_name, value):
            message = f"The header {name} is not supported for this operation."
            code = "InvalidRequest" if name.startswith("x-amz-checksum-") else "NotImplemented"
            raise S3Error(code, message, Header=name)
    if is_change and _claims_replica(head):
        message = f"The header {_REPLICATION_STATUS} cannot mark a change as replicated."
        raise S3Error("NotImplemented", message, Header=_REPLICATION_STATUS)


def _refuse_parameters(head: RequestHead, accepted: frozenset[str], *, is_change: bool) -> None:
    is_presigned = any(name in {"Signature", "X-Amz-Signature"} for name, _ in head.parameters)
    for name, text in head.parameters:
        if name in accepted and not name.startswith("x-"):
            continue
        if name in _EXTENSION_PARAMETERS or is_extension(name.lower()):
            raise S3Error("NotImplemented", f"The query parameter {name} is not supported.")
        if _is_unused_header(name.lower(), text, head, is_presigned=is_presigned):
            message = f"Send {name} as a header. Only a presigned URL can carry it in the query."
            raise invalid_argument(name, text, message)
        if is_change and name in _RESTRICTING_PARAMETERS:
            raise invalid_argument(
                name, text, f"This operation does not accept the query parameter {name}."
            )


def is_extension(name: str) -> bool:
    """Returns whether a name in lower case belongs to a proprietary extension of another server."""
    return name.startswith(_EXTENSION_PREFIXES) and not name.startswith(_HARMLESS_PREFIXES)


def _is_feature(name: str, accepted: frozenset[str]) -> bool:
    if name.startswith(_METADATA):
        return _METADATA not in accepted
    return name.startswith("x-amz-") or name in _RESTRICTING_HEADERS


def _claims_replica(head: RequestHead) -> bool:
    """Returns whether MinIO would keep this change from being replicated. A copy only repeats a response header."""
    is_copy = b"x-amz-copy-source" in head.headers
    return head.headers.get(_REPLICATION_STATUS.encode()) == "REPLICA" and not is_copy


def _is_default(name: bytes, value: bytes) -> bool:
    return value.lower() in _DEFAULT_VALUES or (name, value) in _DEFAULT_HEADERS


def _is_unused_header(name: str, value: str, head: RequestHead, *, is_presigned: bool) -> bool:
    """Returns whether a parameter stands for a header but was not converted to one, as it is in presigned URLs."""
    if not name.startswith("x-amz-") or name in _PLAIN_PARAMETERS:
        return False
    if name in _SIGNING_PARAMETERS:
        return b"authorization" in head.headers
    header = head.headers.get(name.encode("utf-8", "surrogateescape"))
    if is_presigned:
        return header is None and name not in BODY_CHECKSUMS  # see s3.signatures.presigned
    return header != value


def explain_for_path(error: S3Error, head: RequestHead) -> str:
    """Returns the message of an error, with the way out if the request was probably meant for MinIO."""
    if not head.path.startswith(MINIO_PATHS):
        return error.message
    advice = (
        "For `mc admin` and MinIO's health checks, add minio to the setting node.extensions "
        "(STORECTL_NODE_EXTENSIONS=minio), and restart the node."
    )
    if error.code == "NoSuchBucket":  # the caller has not named a bucket
        return advice
    return f"{error.message.removesuffix('.')}. {advice}"

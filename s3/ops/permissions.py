"""Lists the permissions that each operation needs. There is no default.

Source: "Actions, resources, and condition keys for Amazon S3", Service Authorization Reference.
"""

from collections.abc import Callable, Mapping, Sequence

import msgspec
from msgspec.structs import replace

from s3.acl import acl_of_headers
from s3.messages import Headers
from s3.object_lock import MAY_BYPASS
from s3.ops.buckets import LIST_BUCKETS
from s3.ops.copying import parse_source
from s3.ops.delete_many import DELETE, DELETE_VERSION
from s3.policies.language import bucket_arn, object_arn
from s3.request import Identity
from s3.router import QueryString, Route

COPY_OPERATIONS = frozenset({"CopyObject", "UploadPartCopy"})
SOURCE = b"x-amz-copy-source"


class Need(msgspec.Struct, frozen=True):
    """An action that must be allowed on a resource; None: on any one, and the operation itself checks each resource."""

    action: str
    resource: str | None


_Row = Callable[[Route, Headers], Sequence[Need]]


def _service(action: str) -> _Row:
    return lambda _route, _headers: [Need(action, None)]


def _bucket(action: str) -> _Row:
    return lambda route, _headers: [Need(action, bucket_arn(route.bucket or ""))]


def _object(*actions: str, versioned: Sequence[str] = ()) -> _Row:
    """`versioned` replaces `actions` where the query names a version."""

    def needs(route: Route, _headers: Headers) -> Sequence[Need]:
        is_versioned = route.query.pairs and versioned and "versionId" in route.query
        target = object_arn(route.bucket or "", route.key or b"")
        return [Need(action, target) for action in (versioned if is_versioned else actions)]

    return needs


def _put(route: Route, headers: Headers) -> Sequence[Need]:
    """PutObject, and the rights to give the new object tags and an ACL where it gets some."""
    target = object_arn(route.bucket or "", route.key or b"")
    if headers.are_plain:
        return [Need("s3:PutObject", target)]
    actions = ["s3:PutObject"]
    if headers.get(b"x-amz-tagging"):
        actions.append("s3:PutObjectTagging")
    if acl_of_headers(headers):
        actions.append("s3:PutObjectAcl")
    if b"x-amz-object-lock-mode" in headers:
        actions.append("s3:PutObjectRetention")
    if b"x-amz-object-lock-legal-hold" in headers:
        actions.append("s3:PutObjectLegalHold")
    return [Need(action, target) for action in actions]


def _create_bucket(route: Route, headers: Headers) -> Sequence[Need]:
    actions = ["s3:CreateBucket"]
    if acl_of_headers(headers):
        actions.append("s3:PutBucketAcl")
    if (headers.get(b"x-amz-bucket-object-lock-enabled") or "").lower() == "true":
        actions += ["s3:PutBucketObjectLockConfiguration", "s3:PutBucketVersioning"]
    if b"x-amz-object-ownership" in headers:
        actions.append("s3:PutBucketOwnershipControls")
    return [Need(action, bucket_arn(route.bucket or "")) for action in actions]


def _copy(route: Route, headers: Headers) -> Sequence[Need]:
    text = headers.get(SOURCE) or ""
    source = parse_source(text)
    read = "s3:GetObject" if source.version_id is None else "s3:GetObjectVersion"
    return [Need(read, object_arn(source.bucket, source.key)), *_put(route, headers)]


def _nothing(_route: Route, _headers: Headers) -> Sequence[Need]:
    return []


NEEDS: Mapping[str, _Row] = {
    "ListBuckets": _service(LIST_BUCKETS),
    "CreateBucket": _create_bucket,
    "HeadBucket": _bucket("s3:ListBucket"),
    "DeleteBucket": _bucket("s3:DeleteBucket"),
    "ListObjects": _bucket("s3:ListBucket"),
    "ListObjectsV2": _bucket("s3:ListBucket"),
    "ListObjectVersions": _bucket("s3:ListBucketVersions"),
    "ListMultipartUploads": _bucket("s3:ListBucketMultipartUploads"),
    "GetBucketLocation": _bucket("s3:GetBucketLocation"),
    "GetBucketAcl": _bucket("s3:GetBucketAcl"),
    "PutBucketAcl": _bucket("s3:PutBucketAcl"),
    "GetBucketVersioning": _bucket("s3:GetBucketVersioning"),
    "PutBucketVersioning": _bucket("s3:PutBucketVersioning"),
    "GetBucketAccelerateConfiguration": _bucket("s3:GetAccelerateConfiguration"),
    "GetBucketLogging": _bucket("s3:GetBucketLogging"),
    "GetBucketNotificationConfiguration": _bucket("s3:GetBucketNotification"),
    "GetBucketRequestPayment": _bucket("s3:GetBucketRequestPayment"),
    "ListBucketAnalyticsConfigurations": _bucket("s3:GetAnalyticsConfiguration"),
    "ListBucketInventoryConfigurations": _bucket("s3:GetInventoryConfiguration"),
    "ListBucketMetricsConfigurations": _bucket("s3:GetMetricsConfiguration"),
    "ListBucketIntelligentTieringConfigurations": _bucket("s3:GetIntelligentTieringConfiguration"),
    "GetBucketTagging": _bucket("s3:GetBucketTagging"),
    "PutBucketTagging": _bucket("s3:PutBucketTagging"),
    "DeleteBucketTagging": _bucket("s3:PutBucketTagging"),
    "GetBucketPolicy": _bucket("s3:GetBucketPolicy"),
    "PutBucketPolicy": _bucket("s3:PutBucketPolicy"),
    "DeleteBucketPolicy": _bucket("s3:DeleteBucketPolicy"),
    "GetBucketPolicyStatus": _bucket("s3:GetBucketPolicyStatus"),
    "GetBucketCors": _bucket("s3:GetBucketCORS"),
    "PutBucketCors": _bucket("s3:PutBucketCORS"),
    "DeleteBucketCors": _bucket("s3:PutBucketCORS"),
    "GetBucketLifecycle": _bucket("s3:GetLifecycleConfiguration"),
    "PutBucketLifecycle": _bucket("s3:PutLifecycleConfiguration"),
    "DeleteBucketLifecycle": _bucket("s3:PutLifecycleConfiguration"),
    "GetBucketEncryption": _bucket("s3:GetEncryptionConfiguration"),
    "PutBucketEncryption": _bucket("s3:PutEncryptionConfiguration"),
    "DeleteBucketEncryption": _bucket("s3:PutEncryptionConfiguration"),
    "GetObjectLockConfiguration": _bucket("s3:GetBucketObjectLockConfiguration"),
    "PutObjectLockConfiguration": _bucket("s3:PutBucketObjectLockConfiguration"),
    "GetBucketOwnershipControls": _bucket("s3:GetBucketOwnershipControls"),
    "PutBucketOwnershipControls": _bucket("s3:PutBucketOwnershipControls"),
    "DeleteBucketOwnershipControls": _bucket("s3:PutBucketOwnershipControls"),
    "GetPublicAccessBlock": _bucket("s3:GetBucketPublicAccessBlock"),
    "PutPublicAccessBlock": _bucket("s3:PutBucketPublicAccessBlock"),
    "DeletePublicAccessBlock": _bucket("s3:PutBucketPublicAccessBlock"),
    "ReplicationConfigurationNotFoundError": _bucket("s3:GetReplicationConfiguration"),
    "NoSuchWebsiteConfiguration": _bucket("s3:GetBucketWebsite"),
    "PutObject": _put,
    "GetObject": _object("s3:GetObject", versioned=["s3:GetObjectVersion"]),
    "HeadObject": _object("s3:GetObject", versioned=["s3:GetObjectVersion"]),
    "DeleteObject": _object(DELETE, versioned=[DELETE_VERSION]),
    "GetObjectAttributes": _object(
        "s3:GetObject",
        "s3:GetObjectAttributes",
        versioned=["s3:GetObjectVersion", "s3:GetObjectVersionAttributes"],
    ),
    "GetObjectAcl": _object("s3:GetObjectAcl", versioned=["s3:GetObjectVersionAcl"]),
    "PutObjectAcl": _object("s3:PutObjectAcl", versioned=["s3:PutObjectVersionAcl"]),
    "GetObjectTagging": _object("s3:GetObjectTagging", versioned=["s3:GetObjectVersionTagging"]),
    "PutObjectTagging": _object("s3:PutObjectTagging", versioned=["s3:PutObjectVersionTagging"]),
    "DeleteObjectTagging": _object(
        "s3:DeleteObjectTagging", versioned=["s3:DeleteObjectVersionTagging"]
    ),
    "GetObjectRetention": _object("s3:GetObjectRetention"),
    "PutObjectRetention": _object("s3:PutObjectRetention"),
    "GetObjectLegalHold": _object("s3:GetObjectLegalHold"),
    "PutObjectLegalHold": _object("s3:PutObjectLegalHold"),
    "CopyObject": _copy,
    "UploadPartCopy": _copy,
    "CreateMultipartUpload": _put,
    "UploadPart": _object("s3:PutObject"),
    "CompleteMultipartUpload": _object("s3:PutObject"),
    "AbortMultipartUpload": _object("s3:AbortMultipartUpload"),
    "ListParts": _object("s3:ListMultipartUploadParts"),
    "DeleteObjects": _nothing,  # the operation checks each key
    "NotImplemented": _nothing,
}


def is_allowed(identity: Identity, route: Route, headers: Headers) -> bool:
    """Whether the policies of the identity allow what the request asks for. Raises S3Error for malformed headers."""
    grants = identity.grants
    if grants.everything and not (grants.statements or grants.foreign):
        return True
    for need in NEEDS[route.operation](route, headers):
        if need.resource is None:
            if not grants.may_somewhere(need.action):
                return False
        elif not grants.may(need.action, need.resource):
            return False
    return True


def reveals_key(code: str, identity: Identity, route: Route, headers: Headers) -> bool:
    """Decides whether an error tells a caller who may not list the bucket that a key or version is missing."""
    if code not in {"NoSuchKey", "NoSuchVersion"}:
        return False
    copies = route.operation in COPY_OPERATIONS
    bucket = parse_source(headers.get(SOURCE) or "").bucket if copies else route.bucket
    return not identity.grants.may("s3:ListBucket", bucket_arn(bucket or ""))


def all_actions() -> Sequence[str]:
    """Lists all actions that some operation needs."""
    route = Route(operation="-", bucket="b", key=b"k", query=QueryString([]))
    version = QueryString([("versionId", "null")])
    headers = Headers([(SOURCE, b"bucket/key")])
    routes = [route, replace(route, query=version)]
    found = {need.action for row in NEEDS.values() for r in routes for need in row(r, headers)}
    return sorted(found | {DELETE, DELETE_VERSION, MAY_BYPASS})

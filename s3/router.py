"""Finds by tables the operation that a request names, and decodes its bucket and key, which happens nowhere else.

A sub-resource of S3 that is not supported is refused, and never runs the plain operation: `PUT /b?inventory` must not
create a bucket. Query parameters that S3 does not have (the SDKs' x-id) are ignored.
"""

from collections.abc import Mapping, Sequence
from urllib.parse import unquote_to_bytes

import msgspec

from s3.errors import S3Error
from s3.messages import RequestHead
from s3.names import check_key
from s3.signatures.sigv4 import query_pairs


class QueryString(msgspec.Struct, frozen=True):
    """Decoded query parameters. The first of each name counts."""

    pairs: Sequence[tuple[str, str]]

    def get(self, name: str) -> str | None:
        """Returns the value of a parameter ("" if it has none); None: the parameter is missing."""
        for known, value in self.pairs:
            if known == name:
                return value
        return None

    def __contains__(self, name: str) -> bool:
        return self.get(name) is not None


class Route(msgspec.Struct, frozen=True, kw_only=True):
    """The operation that a request names, with its bucket, key and query."""

    operation: str
    bucket: str | None
    key: bytes | None
    query: QueryString


PREFLIGHT = "Preflight"
POST_OBJECT = "PostObject"
NOWHERE = Route(operation="-", bucket=None, key=None, query=QueryString(()))
HEALTH = Route(operation="Health", bucket=None, key=None, query=QueryString(()))

# Sub-resource -> method -> operation. A method that is missing is NotImplemented.
_BUCKET_SUBRESOURCES: Mapping[str, Mapping[str, str]] = {
    "location": {"GET": "GetBucketLocation"},
    "versions": {"GET": "ListObjectVersions"},
    "uploads": {"GET": "ListMultipartUploads"},
    "delete": {"POST": "DeleteObjects"},
    "versioning": {"GET": "GetBucketVersioning", "PUT": "PutBucketVersioning"},
    "tagging": {"GET": "GetBucketTagging", "PUT": "PutBucketTagging", "DELETE": "DeleteBucketTagging"},
    "policy": {"GET": "GetBucketPolicy", "PUT": "PutBucketPolicy", "DELETE": "DeleteBucketPolicy"},
    "policyStatus": {"GET": "GetBucketPolicyStatus"},
    "cors": {"GET": "GetBucketCors", "PUT": "PutBucketCors", "DELETE": "DeleteBucketCors"},
    "lifecycle": {
        "GET": "GetBucketLifecycle", "PUT": "PutBucketLifecycle", "DELETE": "DeleteBucketLifecycle",
    },
    "encryption": {"GET": "GetBucketEncryption", "PUT": "PutBucketEncryption", "DELETE": "DeleteBucketEncryption"},
    "object-lock": {"GET": "GetObjectLockConfiguration", "PUT": "PutObjectLockConfiguration"},
    "ownershipControls": {
        "GET": "GetBucketOwnershipControls", "PUT": "PutBucketOwnershipControls", "DELETE": "DeleteBucketOwnershipControls",
    },
    "publicAccessBlock": {
        "GET": "GetPublicAccessBlock", "PUT": "PutPublicAccessBlock", "DELETE": "DeletePublicAccessBlock",
    },
    "replication": {"GET": "ReplicationConfigurationNotFoundError"},
    "website": {"GET": "NoSuchWebsiteConfiguration"},
    "acl": {"GET": "GetBucketAcl", "PUT": "PutBucketAcl"},
    "accelerate": {"GET": "GetBucketAccelerateConfiguration"},
    "requestPayment": {"GET": "GetBucketRequestPayment"},
    "logging": {"GET": "GetBucketLogging"},
    "notification": {"GET": "GetBucketNotificationConfiguration"},
    "inventory": {"GET": "ListBucketInventoryConfigurations"},
    "analytics": {"GET": "ListBucketAnalyticsConfigurations"},
    "metrics": {"GET": "ListBucketMetricsConfigurations"},
    "intelligent-tiering": {"GET": "ListBucketIntelligentTieringConfigurations"},
    "abac": {}, "metadataConfiguration": {}, "metadataInventoryTable": {}, "metadataJournalTable": {}, "metadataTable": {},
    "metadataAnnotationTable": {}, "session": {},
}  # fmt: skip
_OBJECT_SUBRESOURCES: Mapping[str, Mapping[str, str]] = {
    "uploads": {"POST": "CreateMultipartUpload"},
    "retention": {"GET": "GetObjectRetention", "PUT": "PutObjectRetention"},
    "legal-hold": {"GET": "GetObjectLegalHold", "PUT": "PutObjectLegalHold"},
    "uploadId": {
        "PUT": "UploadPart",
        "POST": "CompleteMultipartUpload",
        "DELETE": "AbortMultipartUpload",
        "GET": "ListParts",
    },
    "attributes": {"GET": "GetObjectAttributes"},
    "tagging": {
        "GET": "GetObjectTagging",
        "PUT": "PutObjectTagging",
        "DELETE": "DeleteObjectTagging",
    },
    "acl": {"GET": "GetObjectAcl", "PUT": "PutObjectAcl"},
    "encryption": {}, "annotation": {}, "torrent": {}, "restore": {}, "select": {}, "renameObject": {},
}  # fmt: skip
SUBRESOURCES = frozenset({*_BUCKET_SUBRESOURCES, *_OBJECT_SUBRESOURCES})
_BUCKET_PLAIN = {
    "GET": "ListObjects",
    "PUT": "CreateBucket",
    "HEAD": "HeadBucket",
    "DELETE": "DeleteBucket",
}
_OBJECT_PLAIN = {
    "GET": "GetObject",
    "PUT": "PutObject",
    "HEAD": "HeadObject",
    "DELETE": "DeleteObject",
}
NOT_IMPLEMENTED = "NotImplemented"


def route(head: RequestHead, base_domains: Sequence[str] = ()) -> Route:
    """Finds the operation that a request names. Raises S3Error if there is none."""
    query = QueryString(query_pairs(head.query))
    bucket, key = _address(head, base_domains)
    if head.method == "OPTIONS":
        return Route(operation=PREFLIGHT, bucket=bucket, key=key, query=query)
    if bucket is None:
        if head.method == "GET":
            return Route(operation="ListBuckets", bucket=None, key=None, query=query)
        raise S3Error(
            "MethodNotAllowed",
            headers=((b"Allow", b"GET"),),
            Method=head.method,
            ResourceType="SERVICE",
        )
    if key is None:
        operation = _choose(head.method, query, _BUCKET_SUBRESOURCES, _BUCKET_PLAIN, "BUCKET")
        if head.method == "POST" and operation == NOT_IMPLEMENTED and not query.pairs:
            operation = POST_OBJECT
        if operation == "ListObjects" and query.get("list-type") == "2":
            operation = "ListObjectsV2"
    else:
        check_key(key)
        operation = _choose(head.method, query, _OBJECT_SUBRESOURCES, _OBJECT_PLAIN, "OBJECT")
        copies = b"x-amz-copy-source" in head.headers
        if copies:
            operation = {"PutObject": "CopyObject", "UploadPart": "UploadPartCopy"}.get(
                operation, operation
            )
    return Route(operation=operation, bucket=bucket, key=key, query=query)


def _choose(
    method: str,
    query: QueryString,
    subresources: Mapping[str, Mapping[str, str]],
    plain: Mapping[str, str],
    resource: str,
) -> str:
    for name, _ in query.pairs:
        if name in subresources:
            return subresources[name].get(method, NOT_IMPLEMENTED)
    if method not in {"GET", "HEAD"} and any(
        _changes_meaning(name, value) for name, value in query.pairs
    ):
        return NOT_IMPLEMENTED
    operation = plain.get(method)
    if operation is None:
        if method == "POST":
            return NOT_IMPLEMENTED
        allowed = ", ".join(plain).encode()
        raise S3Error(
            "MethodNotAllowed", headers=((b"Allow", allowed),), Method=method, ResourceType=resource
        )
    return operation


def _changes_meaning(name: str, value: str) -> bool:
    """Decides whether a parameter changes a PUT or DELETE, so that the plain operation could destroy data by mistake.

    That is a sub-resource of the other kind (the client's key was empty), a part without an upload, or any parameter
    without a value: it may be a sub-resource that is newer than the tables.
    """
    if name in _BUCKET_SUBRESOURCES or name in _OBJECT_SUBRESOURCES or name == "partNumber":
        return True
    return not value and name != "versionId" and not name.lower().startswith("x-")


def host_bucket(head: RequestHead, base_domains: Sequence[str]) -> str | None:
    """Finds the bucket that the Host header names (virtual-host style); None: the path names it."""
    if not base_domains:
        return None
    host = (head.headers.get(b"host") or "").rsplit(":", 1)[0].lower()
    for domain in base_domains:
        if host.endswith(f".{domain}"):
            return host[: -len(domain) - 1]
    return None


def _address(head: RequestHead, base_domains: Sequence[str]) -> tuple[str | None, bytes | None]:
    path = head.path[1:]
    bucket = host_bucket(head, base_domains)
    if bucket is None:
        first, slash, path = path.partition(b"/")
        if not first:
            if slash:
                raise S3Error("InvalidBucketName", BucketName="")
            return None, None
        bucket = unquote_to_bytes(first).decode("utf-8", "replace")
    return bucket, unquote_to_bytes(path) if path else None

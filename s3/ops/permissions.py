"""Lists the permissions that each operation needs. There is no default.

Source: "Actions, resources, and condition keys for Amazon S3", Service Authorization Reference.
"""

from collections.abc import Sequence

from s3.acl import acl_of_headers
from s3.messages import Headers
from s3.ops.copying import parse_source
from s3.policies.language import bucket_arn, object_arn
from s3.request import Identity, Need
from s3.router import Route

COPY_OPERATIONS = frozenset({"CopyObject", "UploadPartCopy"})
SOURCE = b"x-amz-copy-source"


def of_service(action: str, _route: Route, _headers: Headers) -> Sequence[Need]:
    """Needs the action on some resource."""
    return [Need(action, None)]


def of_target(action: str, route: Route, _headers: Headers) -> Sequence[Need]:
    """Needs the action on the bucket or object that the request addresses."""
    bucket = route.bucket or ""
    return [
        Need(action, bucket_arn(bucket) if route.key is None else object_arn(bucket, route.key))
    ]


def of_attributes(action: str, route: Route, headers: Headers) -> Sequence[Need]:
    """Needs the permission to read the object, too."""
    read = action.removesuffix("Attributes")
    return [*of_target(read, route, headers), *of_target(action, route, headers)]


def of_new_object(_action: str, route: Route, headers: Headers) -> Sequence[Need]:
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


def of_new_bucket(_action: str, route: Route, headers: Headers) -> Sequence[Need]:
    """Needs the permissions for the settings that the new bucket gets, too."""
    actions = ["s3:CreateBucket"]
    if acl_of_headers(headers):
        actions.append("s3:PutBucketAcl")
    if (headers.get(b"x-amz-bucket-object-lock-enabled") or "").lower() == "true":
        actions += ["s3:PutBucketObjectLockConfiguration", "s3:PutBucketVersioning"]
    if b"x-amz-object-ownership" in headers:
        actions.append("s3:PutBucketOwnershipControls")
    return [Need(action, bucket_arn(route.bucket or "")) for action in actions]


def of_copy(action: str, route: Route, headers: Headers) -> Sequence[Need]:
    """Needs the permission to read the source, too."""
    text = headers.get(SOURCE) or ""
    source = parse_source(text)
    read = "s3:GetObject" if source.version_id is None else "s3:GetObjectVersion"
    return [
        Need(read, object_arn(source.bucket, source.key)),
        *of_new_object(action, route, headers),
    ]


def of_each_key(_action: str, _route: Route, _headers: Headers) -> Sequence[Need]:
    """Needs nothing in advance: the operation checks each key."""
    return []


def is_allowed(identity: Identity, needs: Sequence[Need]) -> bool:
    """Whether the policies of the identity allow what the request asks for. Raises S3Error for malformed headers."""
    grants = identity.grants
    if grants.everything and not (grants.statements or grants.foreign):
        return True
    for need in needs:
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

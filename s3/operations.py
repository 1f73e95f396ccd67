"""The table of S3 operations, with the address, the required permission and the handler of each.

Only operations in this table, or those that an extension adds, can run. The actions are those of "Actions, resources,
and condition keys for Amazon S3" (Service Authorization Reference).
"""

from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import Any

import attrs

from s3.authorization.access import RequestAccess
from s3.objects.imports import (
    CHANGED,
    IMPORT_STATUS,
    IMPORTED_ETAG,
    IMPORTED_TIME,
    IMPORTED_VERSION,
    MAY_IMPORT,
    MAY_IMPORT_MARKER,
    MAY_IMPORT_TAGS,
    PROVENANCE_QUERY,
    REPLICA,
    REPLICA_ATTRIBUTES,
)
from s3.objects.lock import MAY_BYPASS
from s3.ops import (
    acl,
    bucket_policy,
    bucket_settings,
    buckets,
    complete_upload,
    copying,
    delete_objects,
    import_status,
    listing,
    multipart,
    object_attributes,
    object_lock,
    objects,
    provenance,
    replicas,
    tagging,
)
from s3.policies.actions import ON_STORED_VERSIONS
from s3.protocol.messages import Headers, Response
from s3.protocol.router import QueryString, ResourceType, Route
from s3.protocol.unsupported import (
    BODY_CHECKSUMS,
    COPY_SOURCE,
    ETAG_CONDITIONS,
    GRANTS,
    NEW_OBJECT,
    PAGE_PARAMETERS,
    SPLIT_REQUEST,
    UPLOAD_ATTRIBUTES,
)
from s3.protocol.version_ids import requested_version
from s3.request import Context, Need, Parsed, S3Request

SERVICE = ResourceType.SERVICE
BUCKET = ResourceType.BUCKET
OBJECT = ResourceType.OBJECT


@attrs.frozen
class S3Operation[ParsedT: Parsed]:
    """One operation of the S3 API.

    Attributes:
        name: Its name in AWS's API reference, which also appears in logs and metrics.
        method: The HTTP method.
        target: What the URL addresses.
        query: The sub-resource, a query parameter that selects the operation. Empty for none.
        when: Distinguishes it from another operation with the same method, target and sub-resource.
        action: The IAM action that the caller needs on the target.
        version_action: The action that is needed instead when the request names a version. Empty if the operation
            takes no version.
        admits: For an operation that checks each bucket or key itself, by asking `request.access`. A caller is
            admitted who could be allowed one of these actions somewhere in the target.
        parse: Makes the typed request, with all permissions that it needs and the values of their condition keys. It
            runs only for callers who could be allowed, and must not change anything. Without a parser, the action on
            the target is the only permission, and has no condition keys of its own.
        accepts: The x-amz-* headers, preconditions and restricting query parameters that a request may have if it
            changes something. Others are refused; see s3.protocol.unsupported.
        run: The handler, which gets the typed request as a third argument if there is a parser. It runs only when
            all permissions are granted, and raises S3Error or ClusterError to answer with an error.
    """

    name: str
    method: str
    target: ResourceType
    query: str = attrs.field(default="", kw_only=True)
    when: Callable[[QueryString, Headers], bool] | None = attrs.field(default=None, kw_only=True)
    action: str = attrs.field(kw_only=True)
    version_action: str = attrs.field(default="", kw_only=True)
    admits: Sequence[str] = attrs.field(default=(), kw_only=True)
    parse: Callable[[Context, S3Request], Awaitable[ParsedT]] | None = attrs.field(
        default=None, kw_only=True
    )
    accepts: frozenset[str] = attrs.field(default=BODY_CHECKSUMS, kw_only=True)
    run: Callable[..., Awaitable[Response]] = attrs.field(kw_only=True)

    def target_of(self, route: Route) -> Need:
        """Returns the main permission that a request needs. Raises S3Error for a malformed version id."""
        version_id = requested_version(route.query) if self.version_action else None
        action = self.action if version_id is None else self.version_action
        existing = self.action in ON_STORED_VERSIONS
        return Need(action, route.bucket or "", route.key, version_id, existing)

    async def authorize(
        self, context: Context, request: S3Request, access: RequestAccess
    ) -> Callable[[], Awaitable[Response]]:
        """Parses and authorizes a request, and returns its bound handler. Raises S3Error or ClusterError."""
        target = request.target
        if self.admits:
            needs = [Need(action, target.bucket) for action in self.admits]
            await access.require_possible(needs, anywhere=True)
        elif self.parse is None:
            await access.require([target])
        else:
            await access.require_possible([target])
        if self.parse is None:
            return partial(self.run, context, request)
        parsed = await self.parse(context, request)
        await access.require(parsed.needs)
        return partial(self.run, context, request, parsed)


def _is_copy(_query: QueryString, headers: Headers) -> bool:
    return b"x-amz-copy-source" in headers


def _is_list_parts(query: QueryString, _headers: Headers) -> bool:
    """Returns False for GetPart, which also names an upload, and is not supported."""
    return "part" not in query


def _is_list_annotations(query: QueryString, _headers: Headers) -> bool:
    """Returns False for GetObjectAnnotation, which is not supported."""
    return "annotationName" not in query


def _is_list_v2(query: QueryString, _headers: Headers) -> bool:
    return query.get("list-type") == "2"


_IMPORT_MARKER = frozenset({IMPORTED_TIME, IMPORTED_VERSION, REPLICA})
_IMPORT = _IMPORT_MARKER | {IMPORTED_ETAG, CHANGED}
_OF_VERSION = BODY_CHECKSUMS | {"versionId"}
_NEW_BUCKET = (
    BODY_CHECKSUMS | GRANTS | {"x-amz-bucket-object-lock-enabled", "x-amz-object-ownership"}
)
# `mc rb --force` empties the bucket first. If something is left, it gets BucketNotEmpty.
_DELETE_BUCKET = BODY_CHECKSUMS | {"x-minio-force-delete"}
# Some clients send the attributes of new objects with every request. They cannot change what a deletion does.
_DELETE_OBJECT = (
    _OF_VERSION
    | NEW_OBJECT
    | ETAG_CONDITIONS
    | {"x-amz-if-match-last-modified-time", "x-amz-if-match-size"}
    | _IMPORT_MARKER
)
# A caller who may upload can send large bodies anyway, so it is admitted. As in AWS, it gets an error for each key.
_MAY_SEND_KEYS = ("s3:DeleteObject", "s3:DeleteObjectVersion", "s3:PutObject")

S3_OPERATIONS: Sequence[S3Operation[Any]] = (
    S3Operation(
        "ListBuckets",
        "GET",
        SERVICE,
        action="s3:ListAllMyBuckets",
        admits=["s3:ListAllMyBuckets"],
        run=buckets.list_buckets,
    ),
    S3Operation(
        "ListObjects",
        "GET",
        BUCKET,
        action="s3:ListBucket",
        parse=listing.parse_list,
        run=listing.list_objects_v1,
    ),
    S3Operation(
        "ListObjectsV2",
        "GET",
        BUCKET,
        when=_is_list_v2,
        action="s3:ListBucket",
        parse=listing.parse_list,
        run=listing.list_objects_v2,
    ),
    S3Operation(
        "CreateBucket",
        "PUT",
        BUCKET,
        action="s3:CreateBucket",
        parse=buckets.parse_create_bucket,
        run=buckets.create_bucket,
        accepts=_NEW_BUCKET,
    ),
    S3Operation("HeadBucket", "HEAD", BUCKET, action="s3:ListBucket", run=buckets.head_bucket),
    S3Operation(
        "DeleteBucket",
        "DELETE",
        BUCKET,
        action="s3:DeleteBucket",
        run=buckets.delete_bucket,
        accepts=_DELETE_BUCKET,
    ),
    S3Operation(
        "GetBucketLocation",
        "GET",
        BUCKET,
        query="location",
        action="s3:GetBucketLocation",
        run=buckets.get_bucket_location,
    ),
    S3Operation(
        "ListObjectVersions",
        "GET",
        BUCKET,
        query="versions",
        action="s3:ListBucketVersions",
        parse=listing.parse_list,
        run=listing.list_object_versions,
    ),
    S3Operation(
        "ListMultipartUploads",
        "GET",
        BUCKET,
        query="uploads",
        action="s3:ListBucketMultipartUploads",
        run=multipart.list_multipart_uploads,
    ),
    S3Operation(
        "DeleteObjects",
        "POST",
        BUCKET,
        query="delete",
        action="s3:DeleteObject",
        admits=_MAY_SEND_KEYS,
        parse=delete_objects.parse_delete_objects,
        run=delete_objects.delete_objects,
        accepts=NEW_OBJECT | BODY_CHECKSUMS,
    ),
    S3Operation(
        "GetBucketVersioning",
        "GET",
        BUCKET,
        query="versioning",
        action="s3:GetBucketVersioning",
        run=bucket_settings.get_bucket_versioning,
    ),
    S3Operation(
        "PutBucketVersioning",
        "PUT",
        BUCKET,
        query="versioning",
        action="s3:PutBucketVersioning",
        run=bucket_settings.put_bucket_versioning,
    ),
    S3Operation(
        "GetBucketTagging",
        "GET",
        BUCKET,
        query="tagging",
        action="s3:GetBucketTagging",
        run=tagging.get_bucket_tagging,
    ),
    S3Operation(
        "PutBucketTagging",
        "PUT",
        BUCKET,
        query="tagging",
        action="s3:PutBucketTagging",
        run=tagging.put_bucket_tagging,
    ),
    S3Operation(
        "DeleteBucketTagging",
        "DELETE",
        BUCKET,
        query="tagging",
        action="s3:PutBucketTagging",
        run=tagging.delete_bucket_tagging,
    ),
    S3Operation(
        "GetBucketPolicy",
        "GET",
        BUCKET,
        query="policy",
        action="s3:GetBucketPolicy",
        run=bucket_policy.get_bucket_policy,
    ),
    S3Operation(
        "PutBucketPolicy",
        "PUT",
        BUCKET,
        query="policy",
        action="s3:PutBucketPolicy",
        run=bucket_policy.put_bucket_policy,
    ),
    S3Operation(
        "DeleteBucketPolicy",
        "DELETE",
        BUCKET,
        query="policy",
        action="s3:DeleteBucketPolicy",
        run=bucket_policy.delete_bucket_policy,
    ),
    S3Operation(
        "GetBucketPolicyStatus",
        "GET",
        BUCKET,
        query="policyStatus",
        action="s3:GetBucketPolicyStatus",
        run=bucket_policy.get_bucket_policy_status,
    ),
    S3Operation(
        "GetBucketCors",
        "GET",
        BUCKET,
        query="cors",
        action="s3:GetBucketCORS",
        run=bucket_settings.get_bucket_cors,
    ),
    S3Operation(
        "PutBucketCors",
        "PUT",
        BUCKET,
        query="cors",
        action="s3:PutBucketCORS",
        run=bucket_settings.put_bucket_cors,
    ),
    S3Operation(
        "DeleteBucketCors",
        "DELETE",
        BUCKET,
        query="cors",
        action="s3:PutBucketCORS",
        run=bucket_settings.delete_bucket_cors,
    ),
    S3Operation(
        "GetBucketLifecycle",
        "GET",
        BUCKET,
        query="lifecycle",
        action="s3:GetLifecycleConfiguration",
        run=bucket_settings.get_bucket_lifecycle,
    ),
    S3Operation(
        "PutBucketLifecycle",
        "PUT",
        BUCKET,
        query="lifecycle",
        action="s3:PutLifecycleConfiguration",
        run=bucket_settings.put_bucket_lifecycle,
        accepts=BODY_CHECKSUMS | {"x-amz-transition-default-minimum-object-size"},
    ),
    S3Operation(
        "DeleteBucketLifecycle",
        "DELETE",
        BUCKET,
        query="lifecycle",
        action="s3:PutLifecycleConfiguration",
        run=bucket_settings.delete_bucket_lifecycle,
    ),
    S3Operation(
        "GetBucketEncryption",
        "GET",
        BUCKET,
        query="encryption",
        action="s3:GetEncryptionConfiguration",
        run=bucket_settings.get_bucket_encryption,
    ),
    S3Operation(
        "PutBucketEncryption",
        "PUT",
        BUCKET,
        query="encryption",
        action="s3:PutEncryptionConfiguration",
        run=bucket_settings.put_bucket_encryption,
    ),
    S3Operation(
        "DeleteBucketEncryption",
        "DELETE",
        BUCKET,
        query="encryption",
        action="s3:PutEncryptionConfiguration",
        run=bucket_settings.delete_bucket_encryption,
    ),
    S3Operation(
        "GetObjectLockConfiguration",
        "GET",
        BUCKET,
        query="object-lock",
        action="s3:GetBucketObjectLockConfiguration",
        run=object_lock.get_object_lock,
    ),
    S3Operation(
        "PutObjectLockConfiguration",
        "PUT",
        BUCKET,
        query="object-lock",
        action="s3:PutBucketObjectLockConfiguration",
        run=object_lock.put_object_lock,
    ),
    S3Operation(
        "GetBucketOwnershipControls",
        "GET",
        BUCKET,
        query="ownershipControls",
        action="s3:GetBucketOwnershipControls",
        run=acl.get_ownership_controls,
    ),
    S3Operation(
        "PutBucketOwnershipControls",
        "PUT",
        BUCKET,
        query="ownershipControls",
        action="s3:PutBucketOwnershipControls",
        parse=acl.parse_put_ownership,
        run=acl.put_ownership_controls,
    ),
    S3Operation(
        "DeleteBucketOwnershipControls",
        "DELETE",
        BUCKET,
        query="ownershipControls",
        action="s3:PutBucketOwnershipControls",
        run=acl.delete_ownership_controls,
    ),
    S3Operation(
        "GetPublicAccessBlock",
        "GET",
        BUCKET,
        query="publicAccessBlock",
        action="s3:GetBucketPublicAccessBlock",
        run=bucket_policy.get_public_access_block,
    ),
    S3Operation(
        "PutPublicAccessBlock",
        "PUT",
        BUCKET,
        query="publicAccessBlock",
        action="s3:PutBucketPublicAccessBlock",
        run=bucket_policy.put_public_access_block,
    ),
    S3Operation(
        "DeletePublicAccessBlock",
        "DELETE",
        BUCKET,
        query="publicAccessBlock",
        action="s3:PutBucketPublicAccessBlock",
        run=bucket_policy.delete_public_access_block,
    ),
    S3Operation(
        "GetBucketReplication",
        "GET",
        BUCKET,
        query="replication",
        action="s3:GetReplicationConfiguration",
        run=buckets.not_configured,
    ),
    S3Operation(
        "GetBucketWebsite",
        "GET",
        BUCKET,
        query="website",
        action="s3:GetBucketWebsite",
        run=buckets.not_configured,
    ),
    S3Operation(
        "GetBucketAcl", "GET", BUCKET, query="acl", action="s3:GetBucketAcl", run=acl.get_bucket_acl
    ),
    S3Operation(
        "PutBucketAcl",
        "PUT",
        BUCKET,
        query="acl",
        action="s3:PutBucketAcl",
        parse=acl.parse_put_acl,
        run=acl.put_bucket_acl,
        accepts=BODY_CHECKSUMS | GRANTS,
    ),
    S3Operation(
        "GetBucketAccelerateConfiguration",
        "GET",
        BUCKET,
        query="accelerate",
        action="s3:GetAccelerateConfiguration",
        run=buckets.empty_configuration,
    ),
    S3Operation(
        "GetBucketRequestPayment",
        "GET",
        BUCKET,
        query="requestPayment",
        action="s3:GetBucketRequestPayment",
        run=buckets.empty_configuration,
    ),
    S3Operation(
        "GetBucketLogging",
        "GET",
        BUCKET,
        query="logging",
        action="s3:GetBucketLogging",
        run=buckets.empty_configuration,
    ),
    S3Operation(
        "GetBucketNotificationConfiguration",
        "GET",
        BUCKET,
        query="notification",
        action="s3:GetBucketNotification",
        run=buckets.empty_configuration,
    ),
    S3Operation(
        "ListBucketInventoryConfigurations",
        "GET",
        BUCKET,
        query="inventory",
        action="s3:GetInventoryConfiguration",
        run=buckets.empty_configuration,
    ),
    S3Operation(
        "ListBucketAnalyticsConfigurations",
        "GET",
        BUCKET,
        query="analytics",
        action="s3:GetAnalyticsConfiguration",
        run=buckets.empty_configuration,
    ),
    S3Operation(
        "ListBucketMetricsConfigurations",
        "GET",
        BUCKET,
        query="metrics",
        action="s3:GetMetricsConfiguration",
        run=buckets.empty_configuration,
    ),
    S3Operation(
        "ListBucketIntelligentTieringConfigurations",
        "GET",
        BUCKET,
        query="intelligent-tiering",
        action="s3:GetIntelligentTieringConfiguration",
        run=buckets.empty_configuration,
    ),
    S3Operation(
        "GetObject",
        "GET",
        OBJECT,
        action="s3:GetObject",
        version_action="s3:GetObjectVersion",
        run=objects.get_object,
        accepts=PAGE_PARAMETERS,
    ),
    S3Operation(
        "PutObject",
        "PUT",
        OBJECT,
        action="s3:PutObject",
        parse=objects.parse_put_object,
        run=objects.put_object,
        accepts=NEW_OBJECT | ETAG_CONDITIONS | BODY_CHECKSUMS | _IMPORT,
    ),
    S3Operation(
        "CopyObject",
        "PUT",
        OBJECT,
        when=_is_copy,
        action="s3:PutObject",
        parse=copying.parse_copy_object,
        run=copying.copy_object,
        accepts=NEW_OBJECT | ETAG_CONDITIONS | COPY_SOURCE,
    ),
    S3Operation(
        "HeadObject",
        "HEAD",
        OBJECT,
        action="s3:GetObject",
        version_action="s3:GetObjectVersion",
        run=objects.head_object,
        accepts=PAGE_PARAMETERS,
    ),
    S3Operation(
        "DeleteObject",
        "DELETE",
        OBJECT,
        action="s3:DeleteObject",
        version_action="s3:DeleteObjectVersion",
        parse=objects.parse_delete_object,
        run=objects.delete_object,
        accepts=_DELETE_OBJECT,
    ),
    S3Operation(
        "CreateMultipartUpload",
        "POST",
        OBJECT,
        query="uploads",
        action="s3:PutObject",
        parse=multipart.parse_create_upload,
        run=multipart.create_multipart_upload,
        accepts=NEW_OBJECT | ETAG_CONDITIONS | SPLIT_REQUEST | _IMPORT,
    ),
    S3Operation(
        "GetObjectRetention",
        "GET",
        OBJECT,
        query="retention",
        action="s3:GetObjectRetention",
        version_action="s3:GetObjectRetention",
        run=object_lock.get_retention,
    ),
    S3Operation(
        "PutObjectRetention",
        "PUT",
        OBJECT,
        query="retention",
        action="s3:PutObjectRetention",
        version_action="s3:PutObjectRetention",
        parse=object_lock.parse_put_retention,
        run=object_lock.put_retention,
        accepts=_OF_VERSION,
    ),
    S3Operation(
        "GetObjectLegalHold",
        "GET",
        OBJECT,
        query="legal-hold",
        action="s3:GetObjectLegalHold",
        version_action="s3:GetObjectLegalHold",
        run=object_lock.get_legal_hold,
    ),
    S3Operation(
        "PutObjectLegalHold",
        "PUT",
        OBJECT,
        query="legal-hold",
        action="s3:PutObjectLegalHold",
        version_action="s3:PutObjectLegalHold",
        parse=object_lock.parse_put_legal_hold,
        run=object_lock.put_legal_hold,
        accepts=_OF_VERSION,
    ),
    S3Operation(
        "UploadPart",
        "PUT",
        OBJECT,
        query="uploadId",
        action="s3:PutObject",
        parse=multipart.parse_upload_part,
        run=multipart.upload_part,
        accepts=UPLOAD_ATTRIBUTES | BODY_CHECKSUMS | {"partNumber", "x-amz-mp-object-size"},
    ),
    S3Operation(
        "UploadPartCopy",
        "PUT",
        OBJECT,
        query="uploadId",
        when=_is_copy,
        action="s3:PutObject",
        parse=copying.parse_copy_part,
        run=copying.upload_part_copy,
        accepts=UPLOAD_ATTRIBUTES | COPY_SOURCE | {"partNumber", "x-amz-copy-source-range"},
    ),
    S3Operation(
        "CompleteMultipartUpload",
        "POST",
        OBJECT,
        query="uploadId",
        action="s3:PutObject",
        parse=complete_upload.parse_complete_upload,
        run=complete_upload.complete_multipart_upload,
        accepts=UPLOAD_ATTRIBUTES | ETAG_CONDITIONS | BODY_CHECKSUMS | SPLIT_REQUEST,
    ),
    S3Operation(
        "AbortMultipartUpload",
        "DELETE",
        OBJECT,
        query="uploadId",
        action="s3:AbortMultipartUpload",
        run=multipart.abort_multipart_upload,
        accepts=NEW_OBJECT | BODY_CHECKSUMS | SPLIT_REQUEST,
    ),
    S3Operation(
        "ListParts",
        "GET",
        OBJECT,
        query="uploadId",
        when=_is_list_parts,
        action="s3:ListMultipartUploadParts",
        run=multipart.list_parts,
    ),
    S3Operation(
        "GetObjectAttributes",
        "GET",
        OBJECT,
        query="attributes",
        action="s3:GetObjectAttributes",
        version_action="s3:GetObjectVersionAttributes",
        parse=object_attributes.parse_get_attributes,
        run=object_attributes.get_object_attributes,
    ),
    S3Operation(
        "GetObjectTagging",
        "GET",
        OBJECT,
        query="tagging",
        action="s3:GetObjectTagging",
        version_action="s3:GetObjectVersionTagging",
        run=tagging.get_object_tagging,
    ),
    S3Operation(
        "ListObjectAnnotations",
        "GET",
        OBJECT,
        query="annotation",
        when=_is_list_annotations,
        action="s3:GetObject",
        version_action="s3:GetObjectVersion",
        run=tagging.list_object_annotations,
    ),
    S3Operation(
        "PutObjectTagging",
        "PUT",
        OBJECT,
        query="tagging",
        action="s3:PutObjectTagging",
        version_action="s3:PutObjectVersionTagging",
        parse=tagging.parse_put_tags,
        run=tagging.put_object_tagging,
        accepts=_OF_VERSION,
    ),
    S3Operation(
        "DeleteObjectTagging",
        "DELETE",
        OBJECT,
        query="tagging",
        action="s3:DeleteObjectTagging",
        version_action="s3:DeleteObjectVersionTagging",
        run=tagging.delete_object_tagging,
        accepts=_OF_VERSION,
    ),
    S3Operation(
        "PutReplicaAttributes",
        "PUT",
        OBJECT,
        query=REPLICA_ATTRIBUTES,
        action=MAY_IMPORT,
        parse=replicas.parse_replica_attributes,
        run=replicas.put_replica_attributes,
        accepts=BODY_CHECKSUMS | replicas.ATTRIBUTE_HEADERS,
    ),
    S3Operation(
        "PutBucketProvenance",
        "PUT",
        BUCKET,
        query=PROVENANCE_QUERY,
        action="s3:PutBucketTagging",
        run=provenance.put_bucket_provenance,
    ),
    S3Operation(
        "GetImportStatus",
        "GET",
        SERVICE,
        query=IMPORT_STATUS,
        action=MAY_IMPORT,
        admits=[MAY_IMPORT],
        run=import_status.get_import_status,
    ),
    S3Operation(
        "GetObjectAcl",
        "GET",
        OBJECT,
        query="acl",
        action="s3:GetObjectAcl",
        version_action="s3:GetObjectVersionAcl",
        run=acl.get_object_acl,
    ),
    S3Operation(
        "PutObjectAcl",
        "PUT",
        OBJECT,
        query="acl",
        action="s3:PutObjectAcl",
        version_action="s3:PutObjectVersionAcl",
        parse=acl.parse_put_acl,
        run=acl.put_object_acl,
        accepts=_OF_VERSION | GRANTS,
    ),
)


def all_actions(operations: Sequence[S3Operation[Any]] = S3_OPERATIONS) -> Sequence[str]:
    """Lists all IAM actions that the operations check."""
    actions = {operation.action for operation in operations}
    actions |= {operation.version_action for operation in operations}
    actions.discard("")
    return sorted(actions | {MAY_BYPASS, MAY_IMPORT_MARKER, MAY_IMPORT_TAGS, "s3:TagResource"})

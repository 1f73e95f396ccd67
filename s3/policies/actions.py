"""The actions that policies can name ("Actions, resources, and condition keys", Service Authorization Reference).

These are the actions on resources, including those of the built-in extensions, whether or not they are enabled. The
admin actions follow from a node's table of operations.
"""

from collections.abc import Mapping


def _actions(service: str, names: str) -> frozenset[str]:
    return frozenset(f"{service}:{name}" for name in names.split())


# These depend on the stored version: on its tags (s3:ExistingObjectTag), and on its ACL.
ON_STORED_VERSIONS = _actions(
    "s3",
    """
    DeleteObjectTagging DeleteObjectVersionTagging GetObject GetObjectAcl GetObjectAttributes GetObjectTagging
    GetObjectVersion GetObjectVersionAcl GetObjectVersionAttributes GetObjectVersionTagging PutObjectAcl
    PutObjectTagging PutObjectVersionAcl PutObjectVersionTagging
""",
)
ON_OBJECTS = ON_STORED_VERSIONS | _actions(
    "s3",
    """
    AbortMultipartUpload BypassGovernanceRetention DeleteObject DeleteObjectVersion GetObjectLegalHold
    GetObjectRetention ListMultipartUploadParts PutObject PutObjectLegalHold PutObjectRetention ReplicateDelete
    ReplicateObject ReplicateTags RestoreObject
""",
)
ON_BUCKETS = _actions(
    "s3",
    """
    CreateBucket DeleteBucket DeleteBucketPolicy DeleteBucketWebsite GetAccelerateConfiguration
    GetAnalyticsConfiguration GetBucketAcl GetBucketCORS GetBucketLocation GetBucketLogging GetBucketNotification
    GetBucketObjectLockConfiguration GetBucketOwnershipControls GetBucketPolicy GetBucketPolicyStatus
    GetBucketPublicAccessBlock GetBucketRequestPayment GetBucketTagging GetBucketVersioning GetBucketWebsite
    GetEncryptionConfiguration GetIntelligentTieringConfiguration GetInventoryConfiguration GetLifecycleConfiguration
    GetMetricsConfiguration GetReplicationConfiguration ListAllMyBuckets ListBucket ListBucketMultipartUploads
    ListBucketVersions ListenBucketNotification PutBucketAcl PutBucketCORS PutBucketLogging PutBucketNotification
    PutBucketObjectLockConfiguration PutBucketOwnershipControls PutBucketPolicy PutBucketPublicAccessBlock
    PutBucketTagging PutBucketVersioning PutBucketWebsite PutEncryptionConfiguration PutLifecycleConfiguration
    PutReplicationConfiguration TagResource
""",
)
ON_ROLES = _actions("sts", "AssumeRole AssumeRoleWithWebIdentity")

NO_ACTION = "s3:NoAction"  # for a statement that is meant to match no request
# Actions of AWS and MinIO for what nobody can do here, so that a Deny of them is always fulfilled.
NOT_OFFERED = (
    {NO_ACTION}
    | _actions(
        "s3",
        """
    CreateAccessGrant CreateAccessPoint CreateAccessPointForObjectLambda CreateJob CreateMultiRegionAccessPoint
    DeleteAccessGrant DeleteAccessPoint DeleteAccessPointPolicy DeleteJobTagging DeleteMultiRegionAccessPoint
    DeleteStorageLensConfiguration DescribeJob ForceDeleteBucket GetAccessPoint GetAccessPointPolicy
    GetAccessPointPolicyStatus GetAccountPublicAccessBlock GetJobTagging GetObjectTorrent
    GetObjectVersionForReplication GetObjectVersionTorrent GetStorageLensConfiguration InitiateReplication
    ListAccessPoints ListJobs ListTagsForResource ListenNotification ObjectOwnerOverrideToBucketOwner PauseReplication
    PutAccelerateConfiguration PutAccessPointPolicy PutAccessPointPublicAccessBlock PutAccountPublicAccessBlock
    PutAnalyticsConfiguration PutBucketRequestPayment PutIntelligentTieringConfiguration PutInventoryConfiguration
    PutJobTagging PutMetricsConfiguration PutObjectFanOut PutStorageLensConfiguration ResetBucketReplicationState
    UntagResource UpdateJobPriority UpdateJobStatus
""",
    )
    | _actions(
        "sts",
        """
    AssumeRoleWithSAML AssumeRoot GetFederationToken GetSessionToken SetContext SetSourceIdentity TagSession
""",
    )
)

# Operations that are often mistaken for actions, in lower case, with the action that each needs.
ACTION_OF_OPERATION: Mapping[str, str] = {
    operation.lower(): action
    for action, operations in {
        "s3:DeleteObject": "DeleteObjects",
        "s3:GetObject": "HeadObject",
        "s3:ListAllMyBuckets": "ListBuckets",
        "s3:ListBucket": "HeadBucket ListObjects ListObjectsV2",
        "s3:ListBucketVersions": "ListObjectVersions",
        "s3:PutBucketCORS": "DeleteBucketCors",
        "s3:PutBucketPublicAccessBlock": "DeleteBucketPublicAccessBlock DeletePublicAccessBlock",
        "s3:PutBucketTagging": "DeleteBucketTagging",
        "s3:PutEncryptionConfiguration": "DeleteBucketEncryption PutBucketEncryption",
        "s3:PutLifecycleConfiguration": "DeleteBucketLifecycle PutBucketLifecycle",
        "s3:PutObject": "CompleteMultipartUpload CopyObject CreateMultipartUpload UploadPart",
    }.items()
    for operation in _actions("s3", operations)
}

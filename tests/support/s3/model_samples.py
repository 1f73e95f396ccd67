"""The classification of all members of botocore's model: sample values of those that are honoured, and the others."""

import base64
import hashlib
from datetime import UTC, datetime

from s3.protocol.checksums import ALGORITHMS
from tests.support.s3.model_store import NOW, Store

PAST, FUTURE = datetime(2001, 1, 1, tzinfo=UTC), datetime(2100, 1, 1, tzinfo=UTC)
EVERYBODY = "http://acs.amazonaws.com/groups/global/AllUsers"
TAG = {"Key": "a", "Value": "b"}
_KEY = b"k" * 32


def _base64(data: bytes) -> str:
    return base64.b64encode(data).decode()


SSE_C = {
    "SSECustomerAlgorithm": "AES256",
    "SSECustomerKey": _base64(_KEY),
    "SSECustomerKeyMD5": _base64(hashlib.md5(_KEY).digest()),
}
WRONG_CHECKSUMS = [
    {f"Checksum{name}": _base64(bytes(one.size))} for name, one in ALGORITHMS.items()
]

# Members that are refused, by the end of their path. Whatever such a member contains is refused with it.
REFUSED = {
    "CloudFunctionConfiguration", "EventBridgeConfiguration", "LambdaFunctionConfigurations", "TopicConfiguration",
    "TopicConfigurations",
    "ConfirmRemoveSelfBucketAccess", "CreateBucketConfiguration.Bucket", "CreateBucketConfiguration.Location",
    "DefaultEventHold", "EventHold", "EventHoldDuration", "IfMatchInitiatedTime", "MFA", "BucketNamespace",
    "RestoreRequest.Description", "RestoreRequest.Type", "OutputLocation", "SelectParameters", "ObjectLockEventHold",
    "ObjectLockEventHoldDurationDays", "ObjectLockEventHoldDurationYears", "PutObjectLockConfiguration.Token",
    "TargetGrants", "WriteOffsetBytes",
    "AccessControlTranslation", "Metrics", "PutBucketReplication.Token", "ReplicationTime",
    "Filter.And.Not", "Filter.Not", "UseSourceMultiRegionKey",
}  # fmt: skip
# Members for which the default behaviour satisfies every value.
WITHOUT_EFFECT = {
    "RequestPayer": "the requester agrees to pay, and nobody charges",
    "OptionalObjectAttributes": "RestoreStatus is only listed for tiered objects, and this store has none",
    "Tier": "all restores are equally fast",
    "AnnotationDirective": "no object has annotations to copy or to leave out",
    **dict.fromkeys(
        ["AnnotationPrefix", "ListObjectAnnotations.ContinuationToken", "MaxAnnotationResults"],
        "the list of annotations is always empty",
    ),
    "DisplayName": "it is a comment on the ID",
    "Grantee.Type": "it repeats which of ID, URI and EmailAddress follows",
    "Configurations.ContinuationToken": "these lists are always empty",
    "SkipDestinationValidation": "no test message is sent to a target",
    "ContentLength": "it belongs to HTTP",
}

# Attributes that HeadObject must return as they were given.
ATTRIBUTES = [
    {
        "MetadataDirective": "REPLACE", "CacheControl": "no-cache", "ContentDisposition": "inline",
        "ContentEncoding": "gzip", "ContentLanguage": "de", "ContentType": "text/plain", "Expires": FUTURE,
        "Metadata": {"a": "b"}, "StorageClass": "STANDARD_IA", "WebsiteRedirectLocation": "/new",
    },
    {"ObjectLockMode": "GOVERNANCE", "ObjectLockRetainUntilDate": FUTURE, "ObjectLockLegalHoldStatus": "ON"},
    {"ServerSideEncryption": "aws:kms", "SSEKMSKeyId": "shop", "BucketKeyEnabled": True},
]  # fmt: skip

# Headers and query parameters. Each group is added to the simplest request of every operation that has its members.
GROUPS = [
    *ATTRIBUTES, *WRONG_CHECKSUMS,
    {"ServerSideEncryption": "aws:kms", "SSEKMSEncryptionContext": _base64(b'{"a":"b"}')},
    {"Key": "secret", **SSE_C},
    {"CopySource": "bkt/secret", **{f"CopySource{name}": value for name, value in SSE_C.items()}},
    {"Tagging": "x=y", "TaggingDirective": "REPLACE"},
    {"ACL": "public-read"},
    *({f"Grant{name}": f"uri={EVERYBODY}"} for name in ("FullControl", "Read", "ReadACP", "Write", "WriteACP")),
    {"ExpectedBucketOwner": "other"}, {"ExpectedSourceBucketOwner": "other"},
    {"ContentMD5": _base64(bytes(16))}, {"ChecksumAlgorithm": "unknown"},
    {"ChecksumAlgorithm": "CRC32", "ChecksumType": "FULL_OBJECT"}, {"ChecksumType": "COMPOSITE"},
    {"ChecksumMode": "ENABLED"}, {"MpuObjectSize": 77},
    {"IfMatch": "other"}, {"IfNoneMatch": "*"}, {"IfMatchSize": 77}, {"IfMatchLastModifiedTime": PAST},
    {"IfUnmodifiedSince": PAST}, {"IfModifiedSince": datetime.fromtimestamp(NOW, UTC)},
    {"CopySourceIfMatch": "other"}, {"CopySourceIfNoneMatch": "*"}, {"CopySourceIfUnmodifiedSince": PAST},
    {"CopySourceIfModifiedSince": FUTURE}, {"CopySourceRange": "bytes=0-0"},
    {"Range": "bytes=0-0"}, {"PartNumber": 7}, {"VersionId": "0" * 32},
    {"ResponseCacheControl": "a", "ResponseContentDisposition": "a", "ResponseContentEncoding": "a"},
    {"ResponseContentLanguage": "a", "ResponseContentType": "a", "ResponseExpires": PAST},
    {"Key": "parts", "MaxParts": 1, "PartNumberMarker": 1},
    {"Prefix": "s"}, {"Delimiter": "e"}, {"EncodingType": "url"}, {"FetchOwner": True},
    {"Marker": "l"}, {"StartAfter": "l"}, {"ContinuationToken": "z"}, {"KeyMarker": "k"},
    {"KeyMarker": "k", "VersionIdMarker": "null"}, {"KeyMarker": "k", "UploadIdMarker": "0"},
    {"MaxKeys": 1}, {"MaxUploads": 1}, {"MaxBuckets": 1}, {"BucketRegion": "elsewhere"},
    {"ObjectLockEnabledForBucket": True}, {"ObjectOwnership": "BucketOwnerEnforced"},
    {"TransitionDefaultMinimumObjectSize": "varies_by_storage_class"},
]  # fmt: skip


def _rule(**members):
    return {"ID": "r", "Status": "Enabled", "Expiration": {"Days": 1}} | members


_ACTIONS = [
    {"Expiration": {"Date": FUTURE}, "AbortIncompleteMultipartUpload": {"DaysAfterInitiation": 2}},
    {"Expiration": {"ExpiredObjectDeleteMarker": True}},
    {"NoncurrentVersionExpiration": {"NoncurrentDays": 3, "NewerNoncurrentVersions": 4}},
]
_SIZES = {"ObjectSizeGreaterThan": 1, "ObjectSizeLessThan": 9}
_FILTERS = [
    {}, {"Prefix": "p"}, {"Tag": TAG}, *({name: size} for name, size in _SIZES.items()),
    {"And": {"Prefix": "p", "Tags": [TAG], **_SIZES}},
]  # fmt: skip
_LIFECYCLES = [{"Rules": [_rule(Prefix="p", **actions)]} for actions in _ACTIONS]
_TRANSITIONS = [
    ("Transition", {"Days": 0}),
    ("Transition", {"Date": FUTURE}),
    ("NoncurrentVersionTransition", {"NoncurrentDays": 3, "NewerNoncurrentVersions": 4}),
]


def _moving(member):
    """Returns configurations with transitions, which the two operations spell differently."""
    rule, tier = {"ID": "r", "Status": "Enabled", "Prefix": "p"}, {"StorageClass": "GLACIER"}
    return [{"Rules": [rule | member(name, one | tier)]} for name, one in _TRANSITIONS]


_OWNER = {"ID": "root", "DisplayName": "root"}
_ACL = {
    "Owner": _OWNER,
    "Grants": [
        {"Grantee": {"Type": "Group", "URI": EVERYBODY}, "Permission": "READ"},
        {"Grantee": {"Type": "CanonicalUser", **_OWNER}, "Permission": "FULL_CONTROL"},
    ],
}

# Documents that the corresponding Get operation must return as they were given.
CONFIGURATIONS = {
    "PutBucketAcl": [_ACL],
    "PutObjectAcl": [_ACL],
    "PutBucketCors": [
        {"CORSRules": [{
            "ID": "r", "AllowedHeaders": ["a", "b"], "AllowedMethods": ["GET"], "AllowedOrigins": ["*"],
            "ExposeHeaders": ["c"], "MaxAgeSeconds": 0,
        }]}
    ],
    "PutBucketEncryption": [
        {"Rules": [{
            "ApplyServerSideEncryptionByDefault": {"SSEAlgorithm": "aws:kms", "KMSMasterKeyID": "alias/shop"},
            "BucketKeyEnabled": True, "BlockedEncryptionTypes": {"EncryptionType": ["SSE-C"]},
        }]},
        {"Rules": [{"ApplyServerSideEncryptionByDefault": {"SSEAlgorithm": "aws:kms"}, "BucketKeyEnabled": False}]},
        {"Rules": [{"BlockedEncryptionTypes": {"EncryptionType": ["NONE"]}, "BucketKeyEnabled": False}]},
    ],
    "PutBucketLifecycle": [*_LIFECYCLES, *_moving(lambda name, one: {name: one})],
    "PutBucketLifecycleConfiguration": [*_LIFECYCLES, *_moving(lambda name, one: {f"{name}s": [one]}),
                                        *({"Rules": [_rule(Filter=one)]} for one in _FILTERS)],
    "PutBucketOwnershipControls": [{"Rules": [{"ObjectOwnership": "BucketOwnerPreferred"}]}],
    "PutBucketTagging": [{"TagSet": [TAG]}],
    "PutBucketNotificationConfiguration": [{"QueueConfigurations": [{
        "Id": "one", "QueueArn": "arn:storectl:sqs::hook:webhook", "Events": ["s3:ObjectCreated:*"],
        "Filter": {"Key": {"FilterRules": [{"Name": "suffix", "Value": ".jpg"}]}},
    }]}],
    "PutBucketLogging": [
        {"LoggingEnabled": {"TargetBucket": "bkt", "TargetPrefix": "logs/", **more}}
        for more in (
            {}, {"TargetObjectKeyFormat": {"SimplePrefix": {}}},
            {"TargetObjectKeyFormat": {"PartitionedPrefix": {"PartitionDateSource": "EventTime"}}},
        )
    ],
    "PutBucketReplication": [
        {"Role": "arn:storectl:remote:::west", "Rules": [
            {"ID": "a", "Status": "Enabled", "Destination": {"Bucket": "arn:aws:s3:::there"}, **more}
        ]}
        for more in (
            {"Prefix": "a/"}, {"Filter": {"Tag": TAG}}, {"Filter": {"And": {"Prefix": "a/", "Tags": [TAG]}}},
            {
                "Priority": 1, "Filter": {"Prefix": "a/"}, "DeleteMarkerReplication": {"Status": "Enabled"},
                "ExistingObjectReplication": {"Status": "Enabled"},
                "SourceSelectionCriteria": {
                    "SseKmsEncryptedObjects": {"Status": "Enabled"}, "ReplicaModifications": {"Status": "Disabled"},
                },
                "Destination": {
                    "Bucket": "arn:aws:s3:::there", "Account": "sales", "StorageClass": "GLACIER",
                    "EncryptionConfiguration": {"ReplicaKmsKeyID": "key"},
                },
            },
        )
    ],
    "PutBucketWebsite": [
        {"RedirectAllRequestsTo": {"HostName": "example.org", "Protocol": "https"}},
        {"IndexDocument": {"Suffix": "index.html"}, "ErrorDocument": {"Key": "404.html"}, "RoutingRules": [
            {"Condition": {"KeyPrefixEquals": "a/"},
             "Redirect": {"ReplaceKeyPrefixWith": "", "HttpRedirectCode": "307"}},
            {
                "Condition": {"HttpErrorCodeReturnedEquals": "404"},
                "Redirect": {"HostName": "example.org:8443", "Protocol": "https", "ReplaceKeyWith": "b"},
            },
        ]},
    ],
    "PutObjectTagging": [{"TagSet": [TAG]}],
    "PutBucketVersioning": [{"Status": "Enabled", "MFADelete": "Disabled"}],
    "PutObjectLegalHold": [{"Status": "ON"}],
    "PutObjectLockConfiguration": [
        {"ObjectLockEnabled": "Enabled", "Rule": {"DefaultRetention": {"Mode": "GOVERNANCE", unit: 1}}}
        for unit in ("Days", "Years")
    ],
    "PutObjectRetention": [{"Mode": "GOVERNANCE", "RetainUntilDate": FUTURE}],
    "PutPublicAccessBlock": [
        dict.fromkeys(["BlockPublicAcls", "IgnorePublicAcls", "BlockPublicPolicy", "RestrictPublicBuckets"], True)
    ],
}  # fmt: skip
_BY_EMAIL = {"Type": "AmazonCustomerByEmail", "EmailAddress": "a@example.org"}
_OTHER_ACLS = [{"Owner": _OWNER, "Grants": [{"Grantee": _BY_EMAIL, "Permission": "READ"}]}]
_PART = {"PartNumber": 1, "ETag": hashlib.md5(b"data").hexdigest()}
# The other documents. The first document of an operation is that of its simplest request.
DOCUMENTS = {
    "RestoreObject": [{"Days": 1}],
    "PutBucketAcl": _OTHER_ACLS,
    "PutObjectAcl": _OTHER_ACLS,
    "PutBucketPolicy": [
        ('{"Statement": [{"Effect": "Allow", "Principal": "*", "Action": "s3:GetObject", '
         '"Resource": "arn:aws:s3:::bkt/*"}]}')
    ],
    "PutBucketNotification": [
        {"QueueConfiguration": {"Id": "one", "Queue": "arn:storectl:sqs::hook:webhook", **events}}
        for events in ({"Event": "s3:ObjectCreated:*"}, {"Events": ["s3:ObjectRemoved:*"]})
    ],
    "PutObject": [b"data"],
    "UploadPart": [b"data"],
    "CreateBucket": [{"LocationConstraint": "eu-west-1", "Tags": [TAG]}],
    "CompleteMultipartUpload": [{"Parts": [_PART | checksum]} for checksum in ({}, *WRONG_CHECKSUMS)],
    "DeleteObjects": [
        {"Objects": [{"Key": "k", **more}], "Quiet": not more}
        for more in ({}, {"VersionId": "0" * 32}, {"ETag": "other"}, {"Size": 77}, {"LastModifiedTime": PAST})
    ],
}  # fmt: skip


async def prepare() -> tuple[Store, dict[str, str], list[dict]]:
    """Returns a store for the samples, the id of an open upload for each key, and the groups that depend on it."""
    store, uploads = Store(), {}
    await store.must("CreateBucket", Bucket="bkt", ObjectLockEnabledForBucket=True)
    await store.must("CreateBucket", Bucket="second")
    await store.must("PutObject", Bucket="bkt", Key="k", Body=b"data", Tagging="old=tag")
    await store.must("PutObject", Bucket="bkt", Key="secret", Body=b"data", **SSE_C)
    for key, more in (("parts", {}), ("parts", {}), ("k", {}), ("secret", SSE_C)):
        is_first = key == "parts" and key not in uploads
        where = {"Bucket": "bkt", "Key": key, **more}
        algorithm = {"ChecksumAlgorithm": "CRC32"} if more else {}
        uploads[key] = (await store.must("CreateMultipartUpload", **where, **algorithm))["UploadId"]
        await store.must("UploadPart", **where, UploadId=uploads[key], PartNumber=1, Body=b"data")
        if is_first:
            await store.must(
                "CompleteMultipartUpload",
                **where,
                UploadId=uploads[key],
                MultipartUpload={"Parts": [_PART]},
            )
    retention = {
        "ObjectLockMode": "GOVERNANCE",
        "ObjectLockRetainUntilDate": datetime(2200, 1, 1, tzinfo=UTC),
    }
    locked = {
        "Key": "locked",
        "VersionId": (await store.must("PutObject", Bucket="bkt", Key="locked", **retention))[
            "VersionId"
        ],
    }
    bypass = {"BypassGovernanceRetention": True}
    return store, uploads, [locked | bypass, {"Delete": {"Objects": [locked]}} | bypass]

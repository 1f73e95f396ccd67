"""Validates the XML documents of requests against schemas, so that no element is accepted and then ignored.

A schema lists the elements that an operation honours, and the elements of S3 that it refuses. The operation itself
checks their values, and that the required ones are present. Source: the request syntax in the Amazon S3 API Reference.
"""

from collections.abc import Mapping

import attrs

from s3.errors import S3Error
from s3.protocol.checksums import ALGORITHMS
from s3.protocol.xml import Element, parse_xml  # noqa: TID251


@attrs.frozen
class ElementSchema:
    """What an element may contain: the given children in any order, or text if it has none."""

    children: Mapping[str, ElementSchema] = attrs.field(factory=dict)
    repeats: bool = False  # whether it may occur more than once in its parent
    is_supported: bool = True
    advice: str = ""  # a sentence on what to use instead of an unsupported element


def _one(*texts: str, **children: ElementSchema) -> ElementSchema:
    return ElementSchema(dict.fromkeys(texts, ElementSchema()) | children)


def _many(*texts: str, **children: ElementSchema) -> ElementSchema:
    return attrs.evolve(_one(*texts, **children), repeats=True)


_UNSUPPORTED = ElementSchema(is_supported=False)
_EXCLUSION = ElementSchema(  # an extension of MinIO
    is_supported=False,
    advice="Remove old versions by a lifecycle rule with NoncurrentVersionExpiration.",
)
_TAGS = _many("Key", "Value")
_FILTERS = ("Prefix", "ObjectSizeGreaterThan", "ObjectSizeLessThan")

SCHEMAS: Mapping[str, ElementSchema] = {
    "AccessControlPolicy": _one(
        Owner=_one("ID", "DisplayName"),
        AccessControlList=_one(
            Grant=_many("Permission", Grantee=_one("ID", "DisplayName", "EmailAddress", "URI"))
        ),
    ),
    "BucketLoggingStatus": _one(
        LoggingEnabled=_one(
            "TargetBucket",
            "TargetPrefix",
            TargetGrants=_UNSUPPORTED,
            TargetObjectKeyFormat=_one(
                "SimplePrefix", PartitionedPrefix=_one("PartitionDateSource")
            ),
        )
    ),
    "CompleteMultipartUpload": _one(
        Part=_many("PartNumber", "ETag", *(f"Checksum{name}" for name in ALGORITHMS))
    ),
    "CORSConfiguration": _one(
        CORSRule=_many(
            "ID",
            "MaxAgeSeconds",
            AllowedHeader=_many(),
            AllowedMethod=_many(),
            AllowedOrigin=_many(),
            ExposeHeader=_many(),
        )
    ),
    "CreateBucketConfiguration": _one(
        "LocationConstraint", Tags=_one(Tag=_TAGS), Location=_UNSUPPORTED, Bucket=_UNSUPPORTED
    ),
    "Delete": _one("Quiet", Object=_many("Key", "VersionId", "ETag", "LastModifiedTime", "Size")),
    "LegalHold": _one("Status"),
    "LifecycleConfiguration": _one(
        Rule=_many(
            "ID",
            "Prefix",
            "Status",
            Filter=_one(*_FILTERS, Tag=_one("Key", "Value"), And=_one(*_FILTERS, Tag=_TAGS)),
            Expiration=_one("Date", "Days", "ExpiredObjectDeleteMarker"),
            NoncurrentVersionExpiration=_one("NoncurrentDays", "NewerNoncurrentVersions"),
            AbortIncompleteMultipartUpload=_one("DaysAfterInitiation"),
            Transition=_many("Date", "Days", "StorageClass"),
            NoncurrentVersionTransition=_many(
                "NoncurrentDays", "NewerNoncurrentVersions", "StorageClass"
            ),
        )
    ),
    "NotificationConfiguration": _one(
        QueueConfiguration=_many(
            "Id", "Queue", Event=_many(), Filter=_one(S3Key=_one(FilterRule=_many("Name", "Value")))
        ),
        TopicConfiguration=_UNSUPPORTED,
        CloudFunctionConfiguration=_UNSUPPORTED,
        EventBridgeConfiguration=_UNSUPPORTED,
    ),
    "ObjectLockConfiguration": _one(
        "ObjectLockEnabled",
        Rule=_one(DefaultRetention=_one("Mode", "Days", "Years", DefaultEventHold=_UNSUPPORTED)),
    ),
    "OwnershipControls": _one(Rule=_one("ObjectOwnership")),
    "PublicAccessBlockConfiguration": _one(
        "BlockPublicAcls", "IgnorePublicAcls", "BlockPublicPolicy", "RestrictPublicBuckets"
    ),
    "RestoreRequest": _one(
        "Days",
        "Tier",
        GlacierJobParameters=_one("Tier"),
        Description=_UNSUPPORTED,
        OutputLocation=_UNSUPPORTED,
        SelectParameters=_UNSUPPORTED,
        Type=_UNSUPPORTED,
    ),
    "ReplicationConfiguration": _one(
        "Role",
        Rule=_many(
            "ID",
            "Priority",
            "Prefix",
            "Status",
            Filter=_one(
                "Prefix",
                Tag=_one("Key", "Value"),
                And=_one("Prefix", Tag=_TAGS, Not=_UNSUPPORTED),
                Not=_UNSUPPORTED,
            ),
            SourceSelectionCriteria=_one(
                SseKmsEncryptedObjects=_one("Status"), ReplicaModifications=_one("Status")
            ),
            ExistingObjectReplication=_one("Status"),
            DeleteMarkerReplication=_one("Status"),
            Destination=_one(
                "Bucket",
                "Account",
                "StorageClass",
                EncryptionConfiguration=_one(
                    "ReplicaKmsKeyID", UseSourceMultiRegionKey=_UNSUPPORTED
                ),
                AccessControlTranslation=_UNSUPPORTED,
                Metrics=_UNSUPPORTED,
                ReplicationTime=_UNSUPPORTED,
            ),
        ),
    ),
    "Retention": _one(
        "Mode", "RetainUntilDate", EventHold=_UNSUPPORTED, EventHoldDuration=_UNSUPPORTED
    ),
    "ServerSideEncryptionConfiguration": _one(
        Rule=_one(
            "BucketKeyEnabled",
            ApplyServerSideEncryptionByDefault=_one("SSEAlgorithm", "KMSMasterKeyID"),
            BlockedEncryptionTypes=_one(EncryptionType=_many()),
        )
    ),
    "Tagging": _one(TagSet=_one(Tag=_TAGS)),
    "VersioningConfiguration": _one(
        "Status", "MfaDelete", ExcludedPrefixes=_EXCLUSION, ExcludeFolders=_EXCLUSION
    ),
    "WebsiteConfiguration": _one(
        IndexDocument=_one("Suffix"),
        ErrorDocument=_one("Key"),
        RedirectAllRequestsTo=_one("HostName", "Protocol"),
        RoutingRules=_one(
            RoutingRule=_many(
                Condition=_one("HttpErrorCodeReturnedEquals", "KeyPrefixEquals"),
                Redirect=_one(
                    "HostName",
                    "HttpRedirectCode",
                    "Protocol",
                    "ReplaceKeyPrefixWith",
                    "ReplaceKeyWith",
                ),
            )
        ),
    ),
}


def parse_document(data: bytes, root: str, schema: ElementSchema | None = None) -> Element:
    """Parses the document of a request.

    Args:
        data: The body.
        root: The name of the root element.
        schema: That of the root element; by default the one in SCHEMAS.

    Raises:
        S3Error: NotImplemented for an element of S3 that is not supported. MalformedXML for invalid XML, an unknown
            element, a repeated one that may occur only once, or text between elements.
    """
    document = parse_xml(data, root)
    _check(document, schema or SCHEMAS[root])
    return document


def _check(node: Element, schema: ElementSchema) -> None:
    if schema.children and node.text.strip():
        raise S3Error("MalformedXML", f"{node.name} must not contain text.")
    seen = set()
    for child in node.children:
        child_schema = schema.children.get(child.name)
        if child_schema is None:
            raise S3Error("MalformedXML", f"{child.name} is not an element of {node.name}.")
        if not child_schema.is_supported:
            message = f"{child.name} in {node.name} is not supported. {child_schema.advice}"
            raise S3Error("NotImplemented", message.rstrip())
        if child.name in seen and not child_schema.repeats:
            raise S3Error("MalformedXML", f"{child.name} may occur only once in {node.name}.")
        seen.add(child.name)
        if child_schema.children or child.children:
            _check(child, child_schema)


def parse_boolean(text: str | None, name: str, code: str = "MalformedXML") -> bool | None:
    """Parses the value of an element or a header; None if it is absent. Raises S3Error with the given code."""
    if text is None:
        return None
    if text.lower() not in {"true", "false"}:
        raise S3Error(code, f"{name} must be true or false.")
    return text.lower() == "true"

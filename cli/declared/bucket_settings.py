"""Converts the settings of a bucket between their declared form and the documents of S3."""

import json
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Any

import attrs

from cli.declared.model import DeclaredEncryption, DeclaredLock, JsonObject
from cli.declared.values import check_characters, parse_stored_policy
from ext.access_log.target import logging_xml, parse_logging
from ext.minio.events import MINIO_EVENTS
from ext.minio.lifecycle import MINIO_LIFECYCLE_SCHEMA, parse_minio_lifecycle
from ext.notifications.rules import parse_notification_rules
from ext.replication.documents import parse_replication, replication_xml
from ext.website.rules import parse_website, website_xml
from s3.buckets.cors import cors_xml, parse_cors
from s3.buckets.encryption import BucketEncryption, bucket_encryption_xml, parse_bucket_encryption
from s3.buckets.lifecycle import lifecycle_xml
from s3.objects.lock import LockDefaults, defaults_xml, parse_defaults
from s3.objects.tags import MAX_BUCKET_TAGS, parse_tagging, tagging_xml
from s3.protocol.documents import SCHEMAS, ElementSchema, parse_document
from s3.protocol.xml import Element, document, element

_NUMBERS = frozenset(
    {
        "Days",
        "DaysAfterInitiation",
        "MaxAgeSeconds",
        "NewerNoncurrentVersions",
        "NoncurrentDays",
        "ObjectSizeGreaterThan",
        "ObjectSizeLessThan",
        "Priority",
    }
)
# A list or a mapping in one of these would vanish or change, and the rule would then cover other objects.
_SINGLE_VALUES = _NUMBERS | {"Date", "KeyPrefixEquals", "Prefix", "Status", "TargetPrefix", "Value"}
_WEBSITE = "WebsiteConfiguration"
_REPLICATION = "ReplicationConfiguration"
_LOGGING = "BucketLoggingStatus"
_NOTIFICATIONS = "NotificationConfiguration"
_BLOCK = "PublicAccessBlockConfiguration"


@attrs.frozen
class BucketSetting:
    """One sub-resource of a bucket.

    Attributes:
        query: Its name in a URL.
        format: Makes its document from a declared value. It raises ValueError for one that XML cannot hold.
        parse: Makes the declared value from a document, or None if that sets nothing. It raises S3Error for an invalid
            one. Documents with the same meaning give equal values.
        removal: The method and the body of the request that removes it.
        stored_as: Its name in the answer to ListBucketSettings, if that is not `query`.
    """

    query: str
    format: Callable[[Any], bytes]
    parse: Callable[[bytes], Any]
    removal: tuple[str, bytes] = ("DELETE", b"")
    stored_as: str = attrs.Factory(lambda self: self.query, takes_self=True)


def _format_versioning(status: str) -> bytes:
    return document("VersioningConfiguration", element("Status", status.title()))


def _parse_versioning(body: bytes) -> str | None:
    return (parse_document(body, "VersioningConfiguration").get("Status") or "").lower() or None


def _format_lock(lock: DeclaredLock) -> bytes:
    has_rule = lock.mode or lock.days or lock.years
    # A period without a mode gets an invalid one, so that the parser refuses the rule instead of ignoring it.
    mode = lock.mode or ("?" if has_rule else "")
    defaults = LockDefaults(True, mode, lock.days, lock.years)
    return document("ObjectLockConfiguration", defaults_xml(defaults))


def _parse_lock(body: bytes) -> DeclaredLock:
    defaults: Any = parse_defaults(body)
    return DeclaredLock(mode=defaults.mode, days=defaults.days, years=defaults.years)


def _format_encryption(declared: DeclaredEncryption) -> bytes:
    rule = BucketEncryption(declared.algorithm, declared.key, declared.bucket_key, declared.blocked)
    return document("ServerSideEncryptionConfiguration", bucket_encryption_xml(rule))


def _parse_encryption(body: bytes) -> DeclaredEncryption:
    rule: Any = parse_bucket_encryption(body)
    return DeclaredEncryption(
        algorithm=rule.algorithm, key=rule.key_id, bucket_key=rule.bucket_key, blocked=rule.blocked
    )


def _format_ownership(ownership: str) -> bytes:
    return _document_of("OwnershipControls", {"Rule": {"ObjectOwnership": ownership}})


def _parse_ownership(body: bytes) -> str | None:
    return parse_document(body, "OwnershipControls").child("Rule").get("ObjectOwnership")


def _parse_block(body: bytes) -> dict[str, bool]:
    root = parse_document(body, _BLOCK)
    return {name: root.get(name) == "true" for name in SCHEMAS[_BLOCK].children}


def _format_website(declared: JsonObject) -> bytes:
    # Unlike other lists, the routing rules have an element of their own.
    fields = dict(declared)
    rules = fields.pop("RoutingRules", [])
    if rules != []:
        fields["RoutingRules"] = {"RoutingRules": rules}
    return _document_of(_WEBSITE, fields)


def _parse_website(body: bytes) -> JsonObject:
    root = parse_document(document(_WEBSITE, website_xml(parse_website(body))), _WEBSITE)
    fields: JsonObject = _value_of(root, SCHEMAS[_WEBSITE])
    nested: JsonObject = fields.get("RoutingRules", {})
    return fields | nested


def _parse_replication(body: bytes) -> JsonObject:
    normalized = document(_REPLICATION, replication_xml(parse_replication(body)))
    fields: JsonObject = _value_of(parse_document(normalized, _REPLICATION), SCHEMAS[_REPLICATION])
    return fields


def _format_access_log(declared: JsonObject) -> bytes:
    return _document_of(_LOGGING, {"LoggingEnabled": declared})


def _parse_access_log(body: bytes) -> JsonObject | None:
    root = parse_document(document(_LOGGING, logging_xml(parse_logging(body))), _LOGGING)
    fields: JsonObject = _value_of(root, SCHEMAS[_LOGGING])
    return fields.get("LoggingEnabled")


def _format_notifications(rules: Sequence[JsonObject]) -> bytes:
    content = _content_of({"QueueConfigurations": list(rules)}, SCHEMAS[_NOTIFICATIONS])
    # The AWS CLI has other names for these two elements.
    content = content.replace("QueueArn>", "Queue>").replace("Key>", "S3Key>")
    return document(_NOTIFICATIONS, content)


def _parse_notifications(body: bytes) -> tuple[JsonObject, ...] | None:
    rules = []
    for rule in parse_notification_rules(body, [MINIO_EVENTS]):
        fields: JsonObject = {"Id": rule.id, "QueueArn": rule.arn, "Events": list(rule.events)}
        pairs = ("prefix", rule.prefix), ("suffix", rule.suffix)
        if filters := [{"Name": name, "Value": value} for name, value in pairs if value]:
            fields["Filter"] = {"Key": {"FilterRules": filters}}
        rules.append(fields)
    return tuple(rules) or None


def _rules(
    query: str, root: str, rule: str, normalize: Callable[[bytes], str], schema: ElementSchema
) -> BucketSetting:
    """Returns a setting that is a list of rules. `normalize` validates a document, and formats its content anew."""

    def format_rules(rules: Sequence[JsonObject]) -> bytes:
        return document(root, _content_of({f"{rule}s": list(rules)}, schema))

    def parse_rules(body: bytes) -> tuple[JsonObject, ...]:
        parsed = parse_document(document(root, normalize(body)), root, schema)
        return tuple(_value_of(parsed, schema)[f"{rule}s"])

    return BucketSetting(query, format_rules, parse_rules)


def _document_of(root: str, fields: Mapping[str, Any]) -> bytes:
    return document(root, _content_of(fields, SCHEMAS[root]))


def _content_of(fields: Mapping[str, Any], schema: ElementSchema) -> str:
    """Formats the AWS CLI's form of a document as XML. A list such as Tags becomes one Tag element for each item."""
    content = ""
    for name, value in fields.items():
        _check_field(name, fields, schema)
        tag = name.removesuffix("s") if isinstance(value, list) else name
        items = value if isinstance(value, list) else [value]
        inner = schema.children.get(tag, ElementSchema())
        content += "".join(_element_of(tag, item, inner) for item in items)
    return content


def _check_field(name: str, fields: Mapping[str, Any], schema: ElementSchema) -> None:
    """Raises ValueError for a fault in one of `fields` that would not show in the XML."""
    value = fields[name]
    lists = {f"{tag}s" for tag, inner in schema.children.items() if inner.repeats}
    if not (name.isascii() and name.isalnum()):
        raise ValueError(f"{name!a} is not the name of a field")
    if name in _SINGLE_VALUES and isinstance(value, list | dict):
        raise ValueError(f"{name} takes one value, in quotes if it has brackets")
    if name in lists and not isinstance(value, list):
        raise ValueError(f"{name} takes a list: put the value in []")
    # An empty list leaves no element, and a filter without any covers the whole bucket.
    is_filter_empty = name == "Tags" and not any(fields.values())
    if value == [] and (name not in lists or is_filter_empty):
        raise ValueError(f"{name} is an empty list: give a value, or leave the field out")


def _element_of(tag: str, value: Any, schema: ElementSchema) -> str:
    if isinstance(value, dict):
        return f"<{tag}>{_content_of(value, schema)}</{tag}>"
    if isinstance(value, list):
        raise ValueError(f"{tag} cannot be a list within a list")  # noqa: TRY004 - it is the file's fault
    if schema.children:
        raise ValueError(f"{tag} takes fields such as {next(iter(schema.children))}, not a text")
    check_characters(str(value), tag)
    return element(tag, value)


def _value_of(node: Element, schema: ElementSchema) -> Any:
    """The inverse of `_content_of`."""
    if not schema.children:
        if node.name in {"ExpiredObjectDeleteMarker", "ExpiredObjectAllVersions"}:
            return node.text == "true"
        return int(node.text) if node.name in _NUMBERS else node.text
    fields: dict[str, Any] = {}
    for child in node.children:
        inner = schema.children[child.name]
        if inner.repeats:
            fields.setdefault(f"{child.name}s", []).append(_value_of(child, inner))
        else:
            fields[child.name] = _value_of(child, inner)
    return fields


# By their fields in DeclaredBucket, in the order in which they are written. Object Lock needs versioning, and a public
# access block decides whether a policy is accepted.
BUCKET_SETTINGS: Mapping[str, BucketSetting] = {
    "versioning": BucketSetting("versioning", _format_versioning, _parse_versioning),
    "object_lock": BucketSetting("object-lock", _format_lock, _parse_lock, stored_as="lock"),
    "encryption": BucketSetting("encryption", _format_encryption, _parse_encryption),
    "ownership": BucketSetting(
        "ownershipControls", _format_ownership, _parse_ownership, stored_as="ownership"
    ),
    "tags": BucketSetting(
        "tagging",
        lambda tags: document("Tagging", tagging_xml(tags)),
        lambda body: parse_tagging(body, MAX_BUCKET_TAGS) or None,
        stored_as="tags",
    ),
    "lifecycle": _rules(
        "lifecycle",
        "LifecycleConfiguration",
        "Rule",
        lambda body: lifecycle_xml(parse_minio_lifecycle(body)),
        MINIO_LIFECYCLE_SCHEMA,
    ),
    "cors": _rules(
        "cors",
        "CORSConfiguration",
        "CORSRule",
        lambda body: cors_xml(parse_cors(body)),
        SCHEMAS["CORSConfiguration"],
    ),
    "website": BucketSetting("website", _format_website, _parse_website),
    "replication": BucketSetting(
        "replication", partial(_document_of, _REPLICATION), _parse_replication
    ),
    "notifications": BucketSetting(
        "notification",
        _format_notifications,
        _parse_notifications,
        removal=("PUT", _format_notifications(())),
        stored_as="notifications",
    ),
    "public_access_block": BucketSetting(
        "publicAccessBlock", partial(_document_of, _BLOCK), _parse_block, stored_as="has_block"
    ),
    "policy": BucketSetting(
        "policy", lambda policy: json.dumps(policy).encode(), parse_stored_policy
    ),
    "access_log": BucketSetting(
        "logging", _format_access_log, _parse_access_log, removal=("PUT", document(_LOGGING, ""))
    ),
}

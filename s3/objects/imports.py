"""Versions that are imported from another store, and keep the id, the time and the ETag that they had there.

This is an extension of S3 for replication and for `storectl migrate`, which docs/formats/imports.md specifies. The
names of its headers begin with x-amz-, so that signatures must cover them, and so that all other operations refuse
them.
"""

import re
from collections.abc import Mapping
from uuid import UUID

import msgspec

from cluster.objects.model import (
    FOREIGN_PATTERN,
    MAX_FOREIGN_ORDER,
    NULL,
    ORDER_PATTERN,
    Imported,
    Version,
    version_text,
)
from s3.errors import invalid_argument
from s3.objects.lock import date_text
from s3.protocol.dates import parse_date
from s3.protocol.messages import Headers

IMPORTED_TIME = "x-amz-storectl-last-modified"
IMPORTED_ETAG = "x-amz-storectl-etag"
IMPORTED_VERSION = "x-amz-storectl-version"
REPLICA = "x-amz-storectl-replica"
CHANGED = "x-amz-storectl-changed"
TAKES_IMPORTS = "x-amz-storectl-imports"  # in the response to HeadBucket
WITH_IDS = "2"  # its value if the server accepts all forms of the header IMPORTED_VERSION
CALLER_ACCOUNT = "x-amz-storectl-caller-account"  # there too, unless the request is unsigned
CREATED_HEADER = "x-amz-storectl-created"  # likewise; in milliseconds since 1970
PROVENANCE_HEADER = "x-amz-storectl-provenance"  # likewise, if PutBucketProvenance has set it
PROVENANCE_QUERY = "storectl-provenance"  # the sub-resource of that operation, with the value
# In a CreateBucket with ACTS_AS, the provenance with which the bucket begins. Servers that do not know it ignore it.
FIRST_PROVENANCE = "x-storectl-provenance"
# In ListBuckets, it asks whether other accounts have buckets. The response has "true" or "false".
OTHER_ACCOUNTS = "x-storectl-other-accounts"
# The id of the account as which the root key acts. After a space may follow the creator, for CreateBucket.
ACTS_AS = "x-amz-storectl-account"
# "keep" or "drop", in HeadBucket and in CreateBucket (ADR 97). A server that always keeps them ignores it.
SLASHES_HEADER = "x-storectl-leading-slashes"
# With "true", it asks ListObjectVersions for the elements below. Servers that do not know it ignore it.
DIGESTS_HEADER = "x-storectl-attribute-digests"
DIGEST_ELEMENT = "AttributeDigest"
ORDER_ELEMENT = "OrderKey"  # in hexadecimal, if it is not the version id
EXACT_TIME_ELEMENT = "ModifiedMs"
TAGS_CHANGED_ELEMENT = "TagsChangedMs"  # if a client has replaced the tags
GRANTS_ELEMENT = "HasGrants"  # if the version has an ACL, or belongs to another account
REPLICA_ATTRIBUTES = "storectl-replica"  # the sub-resource of PutReplicaAttributes
IMPORT_STATUS = "storectl-import"  # the sub-resource of GetImportStatus; its value names a bucket
NOTHING_IMPORTED = "NoSuchConfiguration"  # its error code if there is no ImportStatus
# AWS uses these actions for the same purposes.
MAY_IMPORT = "s3:ReplicateObject"
MAY_IMPORT_MARKER = "s3:ReplicateDelete"
MAY_IMPORT_TAGS = "s3:ReplicateTags"
# It excludes the period, which marks an encrypted ETag, and all characters that a header or XML would have to escape.
ETAG_FORMAT = re.compile(r"[0-9A-Za-z_-]{1,80}")
_PLACED_FORMAT = re.compile(f"(?:({NULL}|{FOREIGN_PATTERN}):)?({ORDER_PATTERN})")
_APPENDED_FORMAT = re.compile(f"{NULL}|{FOREIGN_PATTERN}")
_CHANGED_FORMAT = re.compile(r"([0-9]{1,18}),([0-9]{1,18}),([0-9]{1,18})")


class Origin(msgspec.Struct, frozen=True, array_like=True):
    """What a version keeps from another store. If `etag` is empty, the version gets the ETag of its data."""

    imported: Imported
    etag: str = ""


class ChangeTimes(msgspec.Struct, frozen=True, array_like=True):
    """When a client last changed the attributes of a version, in milliseconds since 1970, or 0 if none has."""

    tags_ms: int = 0
    retention_ms: int = 0
    hold_ms: int = 0


class ImportStatus(msgspec.Struct, frozen=True, omit_defaults=True):
    """The answer to GetImportStatus of a store that has imported MinIO in place, or has a deleted copy of that name."""

    is_bucket_imported: bool  # also if the bucket has been deleted since
    deleted_copy: str = ""  # its provenance; see DeletedCopies


def takes_ids(headers: Mapping[str, str]) -> bool:
    """Returns whether a server knows all forms of IMPORTED_VERSION, given the headers of its response to HeadBucket."""
    return headers.get(TAKES_IMPORTS, "1") != "1"


def identity_headers(version: Version, changed: ChangeTimes) -> dict[str, str]:
    """Returns the headers that name a version in PutReplicaAttributes, and that date its tags and its lock."""
    prefix = "" if version.version_id else "null:"
    headers = {IMPORTED_VERSION: prefix + version.order.hex()}
    if changed != ChangeTimes():
        headers[CHANGED] = f"{changed.tags_ms},{changed.retention_ms},{changed.hold_ms}"
    return headers


def replica_headers(
    version: Version,
    etag: str,
    changed: ChangeTimes,
    *,
    revives: bool = False,
    with_id: bool = True,
) -> dict[str, str]:
    """Returns the headers that make a PutObject, CreateMultipartUpload or DeleteObject store a replica of `version`.

    `etag` is the ETag that clients see, or "" for a delete marker. With `revives`, the replica is stored even if it
    was deleted on the target before. Without `with_id`, its order key takes the place of a foreign id.
    """
    headers = identity_headers(version, changed)
    if version.foreign_id and with_id:
        headers[IMPORTED_VERSION] = f"{version_text(version.version_id)}:{version.order.hex()}"
    headers |= {IMPORTED_TIME: date_text(version.mtime_ms), REPLICA: "resync" if revives else "new"}
    if etag:
        headers[IMPORTED_ETAG] = etag
    return headers


def origin_of_headers(headers: Headers) -> Origin | None:
    """Parses the headers of an import, or returns None for an ordinary write. Raises S3Error."""
    date = headers.get(IMPORTED_TIME.encode())
    etag = headers.get(IMPORTED_ETAG.encode())
    version = headers.get(IMPORTED_VERSION.encode())
    replica = headers.get(REPLICA.encode())
    changed = headers.get(CHANGED.encode())
    if {date, etag, version, replica, changed} == {None}:
        return None
    try:
        seconds = parse_date(date or "")
    except ValueError:
        seconds = -1
    if seconds < 0:
        raise invalid_argument(
            IMPORTED_TIME, date, "An imported version needs its time in ISO 8601, after 1970."
        )
    if etag is not None and not ETAG_FORMAT.fullmatch(etag):
        raise invalid_argument(
            IMPORTED_ETAG, etag, "An ETag has 1 to 80 letters, digits, hyphens and underscores."
        )
    if replica not in {None, "new", "resync"}:
        raise invalid_argument(REPLICA, replica, 'The value must be "new" or "resync".')
    order = b""
    name = version or ""
    has_order = version is not None and not _APPENDED_FORMAT.fullmatch(version)
    if has_order or replica is not None:
        order, name = order_of_headers(headers)
    imported = Imported(
        round(seconds * 1000),
        order,
        is_null=name == NULL,
        is_replica=replica is not None,
        revives=replica != "new",
        foreign_id=b"" if name in {"", NULL} else UUID(name).bytes,
        is_appended=version is not None and not order,
    )
    return Origin(imported, etag or "")


def order_of_headers(headers: Headers) -> tuple[bytes, str]:
    """Parses the order key of a version in another cluster, and its id if that differs. Raises S3Error."""
    text = headers.get(IMPORTED_VERSION.encode())
    match = _PLACED_FORMAT.fullmatch(text or "")
    if match is None or not bytes(16) < bytes.fromhex(match[2]) <= MAX_FOREIGN_ORDER:
        raise invalid_argument(
            IMPORTED_VERSION, text, "The value must identify a version of a storectl cluster."
        )
    return bytes.fromhex(match[2]), match[1] or ""


def change_times_of_headers(headers: Headers) -> ChangeTimes:
    """Parses when the attributes of an imported version were changed. Raises S3Error."""
    text = headers.get(CHANGED.encode())
    match = _CHANGED_FORMAT.fullmatch("0,0,0" if text is None else text)
    if match is None:
        raise invalid_argument(CHANGED, text, "The value must be three times in milliseconds.")
    return ChangeTimes(*map(int, match.groups()))

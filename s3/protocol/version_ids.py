"""Formats and parses version ids, which are "null" or the store's 16-byte id in hexadecimal."""

import re

from cluster.objects.model import NULL_VERSION, Bucket, Version, Versioning
from s3.errors import invalid_argument
from s3.protocol.router import QueryString

NULL = "null"
VERSION_ID = b"x-amz-version-id"
DELETE_MARKER = (b"x-amz-delete-marker", b"true")
_NAMED = re.compile("[0-9a-f]{32}")


def version_text(version_id: bytes | None) -> str:
    """Formats a version id for headers and XML."""
    return version_id.hex() if version_id else NULL


def parse_version_id(text: str, name: str = "versionId") -> bytes:
    """Parses a version id. Raises S3Error InvalidArgument for a malformed one."""
    if text == NULL:
        return NULL_VERSION
    if not _NAMED.fullmatch(text):
        why = "Invalid version id specified" if text else "Version id cannot be the empty string"
        raise invalid_argument(name, text, why)
    return bytes.fromhex(text)


def requested_version(query: QueryString) -> bytes | None:
    """Parses the version id in the query, or returns None if there is none. Raises S3Error."""
    text = query.get("versionId")
    return None if text is None else parse_version_id(text)


def version_headers(
    bucket: Bucket, version: Version, name: bytes = VERSION_ID
) -> list[tuple[bytes, bytes]]:
    """Returns the header with a version's id, or no header if the bucket has never had versioning."""
    if version.version_id is None and bucket.versioning is Versioning.UNVERSIONED:
        return []
    return [(name, version_text(version.version_id).encode())]

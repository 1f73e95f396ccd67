"""Version ids in requests and responses. cluster.register.version_ids defines their forms."""

from cluster.objects.model import (
    Bucket,
    Version,
    Versioning,
    version_of_text,
    version_text,
)
from s3.errors import invalid_argument
from s3.protocol.router import QueryString

VERSION_ID = b"x-amz-version-id"
DELETE_MARKER = (b"x-amz-delete-marker", b"true")


def parse_version_id(text: str, name: str = "versionId") -> bytes:
    """Parses a version id. Raises S3Error InvalidArgument for a malformed one."""
    try:
        return version_of_text(text)
    except ValueError:
        why = "Invalid version id specified" if text else "Version id cannot be the empty string"
        raise invalid_argument(name, text, why) from None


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


def new_version_headers(bucket: Bucket, version: Version) -> list[tuple[bytes, bytes]]:
    """Returns the header with the id of a new object. As in AWS, there is none while versioning is suspended."""
    if version.version_id is None and bucket.versioning is not Versioning.ENABLED:
        return []
    return version_headers(bucket, version)

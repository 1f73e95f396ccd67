"""Translates between the values of the model and the XML documents and headers of the S3 API. Pure."""

from collections.abc import Callable, Hashable, Mapping, Sequence
from datetime import UTC, datetime
from typing import Any, NamedTuple

from cli.chaos.versions.model import MARKER, Attribute, Outcome
from s3.protocol.xml import document, element, parse_xml

# Distinguishes this AccessDenied from others, both in AWS's message and in ours.
LOCKED = "protected by object lock"
_PUBLIC_GRANTS = {
    "private": set(),
    "public-read": {("AllUsers", "READ")},
    "public-read-write": {("AllUsers", "READ"), ("AllUsers", "WRITE")},
    "authenticated-read": {("AuthenticatedUsers", "READ")},
}
ACLS = tuple(_PUBLIC_GRANTS)


class DocumentCodec(NamedTuple):
    """How an attribute of a version is sent and received."""

    subresource: str
    write: Callable[[Any], tuple[bytes, dict[str, str]]]  # the body and the headers of its PUT
    parse: Callable[[bytes], Hashable]  # the body of the response to its GET


def _write_tags(value: str) -> tuple[bytes, dict[str, str]]:
    tag = f"<Tag>{element('Key', 'tag')}{element('Value', value)}</Tag>"
    return document("Tagging", f"<TagSet>{tag}</TagSet>"), {}


def _parse_tags(body: bytes) -> str:
    tags = parse_xml(body, "Tagging").all("TagSet")[0].all("Tag")
    return ",".join(tag.get("Value") or "" for tag in tags)


def _parse_acl(body: bytes) -> str:
    grants = parse_xml(body, "AccessControlPolicy").all("AccessControlList")[0].all("Grant")
    granted = {
        (uri.rpartition("/")[2], grant.get("Permission"))
        for grant in grants
        if (uri := grant.all("Grantee")[0].get("URI"))
    }
    return next(
        (name for name, public in _PUBLIC_GRANTS.items() if public == granted), str(granted)
    )


def _write_retention(until: int) -> tuple[bytes, dict[str, str]]:
    date = element("RetainUntilDate", f"{datetime.fromtimestamp(until, UTC):%Y-%m-%dT%H:%M:%SZ}")
    return document("Retention", element("Mode", "GOVERNANCE") + date), {}


def _seconds(date: str | None) -> int:
    return int(datetime.fromisoformat(date).timestamp()) if date else 0


CODECS: Mapping[Attribute, DocumentCodec] = {
    "tags": DocumentCodec("tagging", _write_tags, _parse_tags),
    "acl": DocumentCodec("acl", lambda canned: (b"", {"x-amz-acl": canned}), _parse_acl),
    "retention": DocumentCodec(
        "retention",
        _write_retention,
        lambda body: _seconds(parse_xml(body, "Retention").get("RetainUntilDate")),
    ),
    "hold": DocumentCodec(
        "legal-hold",
        lambda is_on: (document("LegalHold", element("Status", "ON" if is_on else "OFF")), {}),
        lambda body: parse_xml(body, "LegalHold").get("Status") == "ON",
    ),
}


def lock_of(headers: Mapping[str, str]) -> Mapping[str, Hashable]:
    """Parses the retention and the legal hold from the headers of a GET or HEAD."""
    return {
        "retention": _seconds(headers.get("x-amz-object-lock-retain-until-date")),
        "hold": headers.get("x-amz-object-lock-legal-hold") == "ON",
    }


def delete_batch(key: str, version_ids: Sequence[str]) -> bytes:
    """Builds the body of DeleteObjects."""
    entries = (
        f"<Object>{element('Key', key)}{element('VersionId', version_id)}</Object>"
        for version_id in version_ids
    )
    return document("Delete", "".join(entries))


def parse_deleted(body: bytes) -> dict[str | None, Outcome]:
    """Parses the response to DeleteObjects into the definite outcomes, by version id."""
    result = parse_xml(body, "DeleteResult")
    locked = [error for error in result.all("Error") if LOCKED in (error.get("Message") or "")]
    outcomes = {error.get("VersionId"): Outcome.REFUSED for error in locked}
    return outcomes | {entry.get("VersionId"): Outcome.OK for entry in result.all("Deleted")}


def parse_versions(body: bytes) -> tuple[list[tuple[str, Hashable]], bool]:
    """Parses a page of ListObjectVersions. Returns the id and content of each entry, and whether it is truncated."""
    result = parse_xml(body, "ListVersionsResult")
    entries: list[tuple[str, Hashable]] = [
        (row.get("VersionId") or "", int(row.get("Size") or 0) if row.name == "Version" else MARKER)
        for row in result.children
        if row.name in {"Version", "DeleteMarker"}
    ]
    return entries, result.get("IsTruncated") == "true"

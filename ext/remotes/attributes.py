"""Reads and changes the metadata, tags, retention and legal hold of a version on any S3 server."""

from collections.abc import Mapping

import attrs

from ext.remotes.answers import doubting_absence, parse_answer
from ext.remotes.listing import ListedVersion
from s3.objects.lock import Lock, date_text
from s3.objects.tags import tagging_xml
from s3.protocol.dates import parse_date
from s3.protocol.xml import Element, document, element
from s3.remote import RemoteError, RemoteRequest, RemoteS3

_CONTENT_HEADERS = frozenset(
    {
        "cache-control",
        "content-disposition",
        "content-encoding",
        "content-language",
        "content-type",
        "expires",
        "x-amz-website-redirect-location",
    }
)


@attrs.frozen
class VersionAttributes:
    """What a version has besides its data. Only its tags and its lock can change.

    Attributes:
        headers: Those of a GET or HEAD of the version.
    """

    headers: Mapping[str, str]
    tags: Mapping[str, str]
    lock: Lock

    @property
    def metadata(self) -> dict[str, str]:
        """The content headers and the user metadata."""
        return {
            name: value
            for name, value in self.headers.items()
            if name.startswith("x-amz-meta-") or (name in _CONTENT_HEADERS and value)
        }


async def read_attributes(
    server: RemoteS3, bucket: str, key: str, version: ListedVersion
) -> VersionAttributes:
    """Reads the attributes of a version. Raises RemoteError."""
    request = RemoteRequest("GET", bucket, key, version.query)
    headers, _ = await server.call(attrs.evolve(request, method="HEAD"))
    tags: dict[str, str] = {}
    if shows_tags(headers) or not server.is_storectl:  # some servers never announce tags
        try:
            tags = tags_of_tagging(await read_subresource(server, request, "tagging", headers))
        except RemoteError as error:
            if error.status != 403 or shows_tags(headers):
                raise
    return VersionAttributes(headers, tags, lock_of_response(headers))


def attribute_updates(
    bucket: str,
    key: str,
    copy: ListedVersion,
    wanted: VersionAttributes,
    actual: VersionAttributes,
    now: float,
) -> list[RemoteRequest]:
    """Returns the requests that give a copy the tags, the legal hold and the retention of its original."""
    bodies = {}
    if wanted.tags != actual.tags:
        bodies["tagging"] = document("Tagging", tagging_xml(wanted.tags))
    lock = wanted.lock
    if lock.hold != actual.lock.hold:
        bodies["legal-hold"] = document(
            "LegalHold", element("Status", "ON" if lock.hold else "OFF")
        )
    lacks_retention = lock.until_ms > actual.lock.until_ms or lock.mode != actual.lock.mode
    if lock.is_retained(now) and lacks_retention:
        until = element("RetainUntilDate", date_text(max(lock.until_ms, actual.lock.until_ms)))
        bodies["retention"] = document("Retention", element("Mode", lock.mode) + until)
    # Changing the mode from GOVERNANCE to COMPLIANCE requires the header. The date never becomes earlier.
    headers = {"x-amz-bypass-governance-retention": "true"}
    return [
        RemoteRequest("PUT", bucket, key, {name: ""} | copy.query, headers, body)
        for name, body in bodies.items()
    ]


async def read_subresource(
    server: RemoteS3, request: RemoteRequest, name: str, headers: Mapping[str, str]
) -> Element:
    """Returns a document about the version with these headers. It is empty if there is no such thing."""
    request = attrs.evolve(request, query={name: "", **request.query})
    try:
        with doubting_absence():
            async with server.open(request) as answer:
                # A server that does not know the sub-resource may send the object instead.
                if "last-modified" in answer.headers and all(
                    answer.headers.get(header) == headers.get(header)
                    for header in ("content-length", "last-modified")
                ):
                    return Element("")
                body = await server.read(answer.body)
        return parse_answer(server, answer.headers, body)
    except RemoteError as error:
        if error.status == 501 or error.code in {"NoSuchObjectLockConfiguration", "NoSuchTagSet"}:
            return Element("")
        raise


def shows_tags(headers: Mapping[str, str]) -> bool:
    """Returns whether the headers of a GET or HEAD say that the version has tags."""
    return headers.get("x-amz-tagging-count", "0") != "0"


def tags_of_tagging(tagging: Element) -> dict[str, str]:
    """Returns the tags in a Tagging document."""
    tags = tagging.child("TagSet").all("Tag")
    return {tag.child("Key").text: tag.child("Value").text for tag in tags}


def lock_of_response(headers: Mapping[str, str]) -> Lock:
    """Returns the retention and the legal hold in the headers of a GET or HEAD."""
    is_held = headers.get("x-amz-object-lock-legal-hold") == "ON"
    mode = headers.get("x-amz-object-lock-mode")
    until = headers.get("x-amz-object-lock-retain-until-date")
    return Lock(mode, date_ms(until), is_held) if mode and until else Lock(hold=is_held)


def date_ms(date: str) -> int:
    """Converts a date in ISO 8601 to milliseconds since 1970. Raises ValueError."""
    return int(parse_date(date) * 1000)

"""Reads the metadata, tags, retention and legal hold of a version, and carries them over."""

from collections.abc import Mapping
from urllib.parse import quote, urlencode

import attrs

from cli.migrate.context import BucketMigration
from cli.migrate.plan import ListedVersion
from s3.encryption.kms import kms_key_name
from s3.objects.imports import IMPORTED_ETAG, IMPORTED_TIME
from s3.objects.lock import Lock, date_text, lock_headers
from s3.objects.metadata import STANDARD, STORAGE_CLASSES
from s3.protocol.dates import parse_date
from s3.protocol.xml import Element, document, element
from s3.remote import RemoteError, RemoteRequest, RemoteS3

_ENCRYPTION = "x-amz-server-side-encryption"
_KEY_ID = "x-amz-server-side-encryption-aws-kms-key-id"
_STORAGE_CLASS = "x-amz-storage-class"
_CONTENT_HEADERS = frozenset({
    "cache-control", "content-disposition", "content-encoding", "content-language", "content-type", "expires",
})  # fmt: skip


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


async def source_attributes(
    bucket: BucketMigration, key: str, version: ListedVersion, headers: Mapping[str, str]
) -> VersionAttributes:
    """Completes the headers of a GET or HEAD from the source. Raises RemoteError.

    A server omits the headers about tags and locks if the caller may not read them. Where they are absent, they are
    therefore requested explicitly, so that a missing permission is an error instead of a silent loss.
    """
    source, request = bucket.run.source, RemoteRequest("GET", bucket.name, key, version.query)
    tags: Mapping[str, str] = {}
    if _has_tags(headers) or not bucket.counts_tags:
        tags = _tags_of(await _subresource(source, request, "tagging"))
        bucket.counts_tags = _has_tags(headers) == bool(tags)
    lock = _lock_of(headers)
    if bucket.has_lock and not lock.mode:
        retention = await _subresource(source, request, "retention")
        if until := retention.get("RetainUntilDate"):
            lock = Lock(retention.get("Mode") or "", _milliseconds(until), lock.hold)
    if bucket.has_lock and "x-amz-object-lock-legal-hold" not in headers:
        hold = await _subresource(source, request, "legal-hold")
        lock = Lock(lock.mode, lock.until_ms, hold.get("Status") == "ON")
    return VersionAttributes(headers, tags, lock if lock.mode else Lock(hold=lock.hold))


async def target_attributes(
    bucket: BucketMigration, key: str, copy: ListedVersion
) -> VersionAttributes:
    """Reads the attributes of a version in the target. Raises RemoteError."""
    target, request = bucket.run.target, RemoteRequest("GET", bucket.name, key, copy.query)
    headers, _ = await target.call(attrs.evolve(request, method="HEAD"))
    tags = _tags_of(await _subresource(target, request, "tagging")) if _has_tags(headers) else {}
    return VersionAttributes(headers, tags, _lock_of(headers))


def import_headers(version: ListedVersion, attributes: VersionAttributes) -> dict[str, str]:
    """Returns the headers of the PutObject or CreateMultipartUpload that imports a version."""
    headers = attributes.metadata | {IMPORTED_TIME: date_text(version.mtime_ms)}
    if version.keeps_etag:
        headers[IMPORTED_ETAG] = version.etag
    if attributes.tags:
        headers["x-amz-tagging"] = urlencode(attributes.tags, quote_via=quote)
    headers |= {name.decode(): value.decode() for name, value in lock_headers(attributes.lock)}
    if attributes.headers.get(_STORAGE_CLASS) in STORAGE_CLASSES:
        headers[_STORAGE_CLASS] = attributes.headers[_STORAGE_CLASS]
    if algorithm := attributes.headers.get(_ENCRYPTION):
        headers[_ENCRYPTION] = algorithm
    if key_id := attributes.headers.get(_KEY_ID):
        headers[_KEY_ID] = portable_key_id(key_id)
    return headers


def portable_key_id(key_id: str) -> str:
    """Returns the name of a KMS key, given its id in a form of AWS, or MinIO's "arn:aws:kms:NAME"."""
    return kms_key_name(key_id).removeprefix("arn:aws:kms:")


def report_dropped(
    bucket: BucketMigration, key: str, version: ListedVersion, headers: Mapping[str, str]
) -> None:
    """Reports the attributes of a version that `import_headers` leaves out."""
    if not version.keeps_etag:
        bucket.report("The ETag has an unusual form, so the copy has a new one.", key, version)
    if "x-amz-website-redirect-location" in headers:
        bucket.report("Website redirects are not supported.", key, version)
    if "x-amz-missing-meta" in headers:
        bucket.report("The source cannot send some of the metadata in headers.", key, version)
    if (storage_class := headers.get(_STORAGE_CLASS, STANDARD)) not in STORAGE_CLASSES:
        reason = f"The storage class {storage_class} does not exist here; the copy has {STANDARD}."
        bucket.report(reason, key, version, is_loss=False)


def attribute_updates(
    bucket: str,
    key: str,
    copy: ListedVersion,
    wanted: VersionAttributes,
    found: VersionAttributes,
    now: float,
) -> list[RemoteRequest]:
    """Returns the requests that give a copy the tags, the legal hold and the retention of its original."""
    bodies = {}
    if wanted.tags != found.tags:
        tags = "".join(
            f"<Tag>{element('Key', name)}{element('Value', value)}</Tag>"
            for name, value in wanted.tags.items()
        )
        bodies["tagging"] = document("Tagging", f"<TagSet>{tags}</TagSet>")
    lock = wanted.lock
    if lock.hold != found.lock.hold:
        bodies["legal-hold"] = document(
            "LegalHold", element("Status", "ON" if lock.hold else "OFF")
        )
    if lock.is_retained(now) and (
        lock.until_ms > found.lock.until_ms or lock.mode != found.lock.mode
    ):
        until = element("RetainUntilDate", date_text(max(lock.until_ms, found.lock.until_ms)))
        bodies["retention"] = document("Retention", element("Mode", lock.mode) + until)
    # Changing the mode from GOVERNANCE to COMPLIANCE requires the header. The date never becomes earlier.
    headers = {"x-amz-bypass-governance-retention": "true"}
    return [
        RemoteRequest("PUT", bucket, key, {name: ""} | copy.query, headers, body)
        for name, body in bodies.items()
    ]


async def _subresource(server: RemoteS3, request: RemoteRequest, name: str) -> Element:
    """Returns a document about a version, which is empty if the version or the server has no such thing."""
    try:
        return await server.document(attrs.evolve(request, query={name: "", **request.query}))
    except RemoteError as error:
        if error.status == 501 or error.code in {"NoSuchObjectLockConfiguration", "NoSuchTagSet"}:
            return Element("")
        raise


def _has_tags(headers: Mapping[str, str]) -> bool:
    return headers.get("x-amz-tagging-count", "0") != "0"


def _tags_of(tagging: Element) -> dict[str, str]:
    tags = tagging.child("TagSet").all("Tag")
    return {tag.child("Key").text: tag.child("Value").text for tag in tags}


def _lock_of(headers: Mapping[str, str]) -> Lock:
    is_held = headers.get("x-amz-object-lock-legal-hold") == "ON"
    mode = headers.get("x-amz-object-lock-mode")
    until = headers.get("x-amz-object-lock-retain-until-date")
    return Lock(mode, _milliseconds(until), is_held) if mode and until else Lock(hold=is_held)


def _milliseconds(date: str) -> int:
    return int(parse_date(date) * 1000)

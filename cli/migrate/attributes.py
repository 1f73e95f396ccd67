"""Carries the metadata, tags, retention and legal hold of a version over."""

from collections.abc import Iterator, Mapping

from cli.migrate.context import BucketMigration
from ext.remotes.attributes import VersionAttributes
from ext.remotes.listing import ListedVersion
from s3.encryption.kms import kms_key_name
from s3.objects.imports import CHANGED, IMPORTED_ETAG, IMPORTED_TIME
from s3.objects.lock import date_text, lock_headers
from s3.objects.metadata import STANDARD, STORAGE_CLASSES
from s3.objects.tags import tagging_header

_ENCRYPTION = "x-amz-server-side-encryption"
_KEY_ID = "x-amz-server-side-encryption-aws-kms-key-id"
_BUCKET_KEY = "x-amz-server-side-encryption-bucket-key-enabled"
_STORAGE_CLASS = "x-amz-storage-class"
_LOCK = "x-amz-object-lock-"
_EVENT_HOLD = f"{_LOCK}event-hold"
_KNOWN_LOCKS = (f"{_LOCK}mode", f"{_LOCK}retain-until-date", f"{_LOCK}legal-hold", _EVENT_HOLD)
_HELD_INSTEAD = (
    "This version has an event hold, which does not exist here. Its copy has a legal hold instead. Extend its "
    "retention before you release that."
)


def import_headers(version: ListedVersion, attributes: VersionAttributes) -> dict[str, str]:
    """Returns the headers of the PutObject or CreateMultipartUpload that imports a version."""
    headers = attributes.metadata | {IMPORTED_TIME: date_text(version.mtime_ms)}
    if version.keeps_etag:
        headers[IMPORTED_ETAG] = version.etag
    if version.tags_changed_ms:  # a rewind must know that the former tags are gone
        headers[CHANGED] = f"{version.tags_changed_ms},0,0"
    if attributes.tags:
        headers["x-amz-tagging"] = tagging_header(attributes.tags)
    headers |= {name.decode(): value.decode() for name, value in lock_headers(attributes.lock)}
    if attributes.headers.get(_STORAGE_CLASS) in STORAGE_CLASSES:
        headers[_STORAGE_CLASS] = attributes.headers[_STORAGE_CLASS]
    if algorithm := attributes.headers.get(_ENCRYPTION):
        headers[_ENCRYPTION] = algorithm
        headers[_BUCKET_KEY] = attributes.headers.get(_BUCKET_KEY, "false")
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
    if version.etag and not version.keeps_etag:
        bucket.report("The ETag has an unusual form, so the copy has a new one.", key, version)
    if "x-amz-missing-meta" in headers:
        bucket.report("The source cannot send some of the metadata in headers.", key, version)
    for note in describe_dropped(headers):
        bucket.report(note, key, version, is_loss=False)
    report_protections(bucket, key, version, headers)


def has_event_hold(headers: Mapping[str, str]) -> bool:
    """Returns whether AWS protects a version until an event, whatever the date of its retention is."""
    return headers.get(_EVENT_HOLD) == "ON"


def report_protections(
    bucket: BucketMigration, key: str, version: ListedVersion, headers: Mapping[str, str]
) -> None:
    """Reports the kinds of Object Lock that do not exist here. A version may get them at any time."""
    if has_event_hold(headers):
        bucket.report(_HELD_INSTEAD, key, version)
    for name in headers:
        if name.startswith(_LOCK) and not name.startswith(_KNOWN_LOCKS):
            bucket.report(f"The protection {name} does not exist here.", key, version)


def describe_dropped(headers: Mapping[str, str]) -> Iterator[str]:
    """Yields a note for each attribute that has no counterpart here."""
    if any(name.startswith("x-minio-meta-") for name in headers):
        yield "Metadata named x-minio-meta-* is not copied. If you need it, store it as x-amz-meta-* in MinIO first."
    if (storage_class := headers.get(_STORAGE_CLASS, STANDARD)) not in STORAGE_CLASSES:
        yield f"The storage class {storage_class} does not exist here; the copy has {STANDARD}."

"""Translates the errors of the object store to S3 errors."""

import msgspec

from cluster.base.errors import (
    ClusterError,
    CorruptError,
    CorruptRowError,
    DeleteMarkerError,
    ExistsError,
    GapKeptError,
    HasSnapshotsError,
    NotEmptyError,
    NotFoundError,
    NotImportedError,
    OverloadedError,
    PreconditionError,
    QuotaExceededError,
    ReplicaDeletedError,
    StorageFullError,
    TooManyUploadsError,
    TooManyVersionsError,
    UnavailableError,
)
from cluster.objects.model import version_text
from s3.errors import S3Error
from s3.protocol.messages import Headers, http_date
from s3.protocol.router import Route
from s3.protocol.version_ids import DELETE_MARKER, VERSION_ID

_DAMAGED = "Metadata that the request needs is damaged. `storectl heal status` names it."
_CONDITIONS = (
    "If-Match",
    "If-None-Match",
    "x-amz-if-match-size",
    "x-amz-if-match-last-modified-time",
)
RETRY_AFTER = ((b"Retry-After", b"1"),)


class Subject(msgspec.Struct, frozen=True, kw_only=True):
    """The bucket, key and other details of a request that its error responses mention."""

    bucket: str | None = None
    key: str | None = None
    version: str | None = None
    upload: str | None = None
    condition: str | None = None  # the names of the request's precondition headers


def subject_of(route: Route, headers: Headers) -> Subject:
    """Returns the subject of a routed request."""
    named = [name for name in _CONDITIONS if name.lower().encode() in headers]
    return Subject(
        bucket=route.bucket,
        key=None if route.key is None else route.key.decode(),
        version=route.query.get("versionId"),
        upload=route.query.get("uploadId"),
        condition=", ".join(named) or None,
    )


def translate(error: ClusterError, about: Subject) -> S3Error:
    """Translates an error of the object store. Its text becomes the reason in the log."""
    translated = _translate(error, about)
    translated.reason = str(error) or type(error).__name__
    return translated


def _translate(error: ClusterError, about: Subject) -> S3Error:
    match error:
        case DeleteMarkerError():
            return _delete_marker_error(error, about)
        case NotFoundError(kind=kind, name=name):
            return _not_found(kind, name, about)
        case PreconditionError():
            return _precondition_error(error, about)
        case HasSnapshotsError():
            return S3Error("BucketNotEmpty", f"The {error}.", BucketName=about.bucket)
        case ExistsError() | NotEmptyError():
            code = "BucketAlreadyOwnedByYou" if isinstance(error, ExistsError) else "BucketNotEmpty"
            return S3Error(code, BucketName=about.bucket)
        case ReplicaDeletedError():
            return S3Error("ReplicaDeleted")
        case TooManyVersionsError() | TooManyUploadsError():
            return S3Error("InvalidRequest", f"{error}.")
        case QuotaExceededError() | StorageFullError():
            is_quota = isinstance(error, QuotaExceededError)
            return S3Error("QuotaExceeded", f"{error}.") if is_quota else S3Error("StorageFull")
        case OverloadedError():
            return S3Error("SlowDown", headers=RETRY_AFTER)
        case UnavailableError():
            message = _DAMAGED if isinstance(error, CorruptRowError) else None
            return S3Error("ServiceUnavailable", message, headers=RETRY_AFTER)
        case CorruptError():
            return S3Error("InternalError", _describe_damage(error))
        case _:
            return S3Error("InternalError")


def _precondition_error(error: PreconditionError, about: Subject) -> S3Error:
    if isinstance(error, GapKeptError):
        return S3Error(
            "AccessDenied",
            "This id is that of a version which the import from MinIO could not read, and which cannot be replaced. "
            "Upload the data as a new version.",
        )
    if error.absent:
        return S3Error("NoSuchKey", Key=about.key)
    return S3Error("PreconditionFailed", Condition=about.condition)


def _describe_damage(error: CorruptError) -> str:
    if isinstance(error, NotImportedError):
        return f"The object's data could not be imported from MinIO. {error}"
    return "The object's data is damaged beyond repair."


def _delete_marker_error(error: DeleteMarkerError, about: Subject) -> S3Error:
    """Returns the error for reading a delete marker: 404, or 405 if the request names its version id."""
    headers = (DELETE_MARKER, (VERSION_ID, version_text(error.version_id).encode()))
    if not error.asked:
        return S3Error("NoSuchKey", headers=headers, Key=about.key)
    more = ((b"Allow", b"DELETE"), (b"Last-Modified", http_date(error.mtime_ms // 1000)))
    return S3Error("MethodNotAllowed", headers=(*headers, *more), ResourceType="DeleteMarker")


def _not_found(kind: str, name: str, about: Subject) -> S3Error:
    match kind:
        case "bucket":
            return S3Error("NoSuchBucket", BucketName=about.bucket)
        case "upload":
            return S3Error("NoSuchUpload", UploadId=about.upload)
        case "part":
            return S3Error("InvalidPart", UploadId=about.upload, PartNumber=name)
        case "version":
            return S3Error("NoSuchVersion", Key=about.key, VersionId=about.version)
        case _:
            return S3Error("NoSuchKey", Key=about.key)

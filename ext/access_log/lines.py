"""Formats requests as the records of "Amazon S3 server access log format" (S3 User Guide).

Text from a client is percent-encoded where it could end a field or a line, and is shortened.
"""

import re
import string
from collections.abc import Iterator
from datetime import UTC, datetime
from urllib.parse import quote, unquote_plus

from msgspec.structs import replace

from ext.website.hosts import WEBSITE_REQUEST
from s3.answered import Answered, RequestDetails

_MAX_FIELD_CHARACTERS = 2048
_SAFE = string.punctuation.replace('"', "").replace("\\", "")
_MONTHS = ("Jan", "Feb", "Mar", "Apr", "May", "Jun", "Jul", "Aug", "Sep", "Oct", "Nov", "Dec")
_WITH_SIZE = frozenset({"GetObject", "HeadObject", "PutObject", "UploadPart", WEBSITE_REQUEST})
# AWS's names of the operations for which REST.METHOD.SUBRESOURCE would be wrong.
_OPERATIONS = {
    "AbortMultipartUpload": "REST.DELETE.UPLOAD",
    "CompleteMultipartUpload": "REST.POST.UPLOAD",
    "CopyObject": "REST.COPY.OBJECT",
    "CreateMultipartUpload": "REST.POST.UPLOADS",
    "DeleteBucketPolicy": "REST.DELETE.BUCKETPOLICY",
    "DeleteObjects": "REST.POST.MULTI_OBJECT_DELETE",
    "GetBucketLogging": "REST.GET.LOGGING_STATUS",
    "GetBucketPolicy": "REST.GET.BUCKETPOLICY",
    "GetObjectAcl": "REST.GET.ACL",
    "ListMultipartUploads": "REST.GET.UPLOADS",
    "ListObjects": "REST.GET.BUCKET",
    "ListObjectsV2": "REST.GET.BUCKET",
    "ListObjectVersions": "REST.GET.BUCKETVERSIONS",
    "ListParts": "REST.GET.UPLOAD",
    "PutBucketLogging": "REST.PUT.LOGGING_STATUS",
    "PutBucketPolicy": "REST.PUT.BUCKETPOLICY",
    "PutObjectAcl": "REST.PUT.ACL",
    "UploadPart": "REST.PUT.PART",
    "UploadPartCopy": "REST.COPY.PART",
}
_COPY_READS = {"CopyObject": "REST.COPY.OBJECT_GET", "UploadPartCopy": "REST.COPY.PART_GET"}


def request_lines(event: Answered, owner: str) -> Iterator[bytes]:
    """Yields the record of a request to a bucket of `owner`, and one for each key that a DeleteObjects has deleted."""
    details = event.details()
    yield _line(event, details, owner, _operation_of(event))
    for key, version_id in event.deleted:
        deletion = replace(
            event, key=key, version_id=version_id, status=204, sent_bytes=0, user_agent=None
        )
        yield _line(deletion, replace(details, target="", referer=""), owner, "BATCH.DELETE.OBJECT")


def read_by_copy(event: Answered) -> Answered | None:
    """Returns a successful copy as a request to its source, whose log must show it. Otherwise returns None."""
    if event.operation not in _COPY_READS or event.status != 200 or not event.copy_source:
        return None
    path, _, version_id = event.copy_source.partition("?versionId=")
    bucket, _, key = unquote_plus(path).lstrip("/").partition("/")
    return replace(event, bucket=bucket, key=key, version_id=version_id or None, sent_bytes=0)


def copy_source_line(read: Answered, owner: str) -> bytes:
    """Returns the record for a result of `read_by_copy`. It does not name the copy, which may be another account's."""
    details = replace(read.details(), target="")
    return _line(replace(read, host=None), details, owner, _COPY_READS[read.operation])


def _operation_of(event: Answered) -> str:
    if event.operation == WEBSITE_REQUEST:
        return f"WEBSITE.{event.method}.OBJECT"
    if event.operation in _OPERATIONS:
        return _OPERATIONS[event.operation]
    words = re.findall("[A-Z][a-z0-9]*", event.operation)
    words = words[1:] or words  # without the verb
    if len(words) > 1 and words[0] == "Bucket":
        del words[0]
    return f"REST.{event.method}.{'_'.join(words).upper()}"


def _line(event: Answered, details: RequestDetails, owner: str, operation: str) -> bytes:
    when = datetime.fromtimestamp(event.started, UTC)
    signature = None
    authentication = None
    if details.signature_version:
        signature = f"SigV{details.signature_version}"
        authentication = "QueryString" if details.is_presigned else "AuthHeader"
    target = details.target[: _MAX_FIELD_CHARACTERS - 32]  # leaves space for the other two words
    request = f"{event.method} {target} HTTP/{details.http_version}"
    size = None
    if event.operation in _WITH_SIZE and event.status < 300:
        size = event.sent_bytes if details.total_size is None else details.total_size
    fields = (
        _word(owner),
        _word(event.bucket),
        f"[{when:%d}/{_MONTHS[when.month - 1]}/{when:%Y:%H:%M:%S} +0000]",
        _word(event.remote),
        _word(details.caller_arn),
        event.request_id,
        operation,
        quote(event.key or "-"),
        _quoted(request if details.target else None),
        event.status,
        event.code,
        event.sent_bytes or None,
        size,
        round(event.seconds * 1000),
        round(event.first_byte_seconds * 1000),
        _quoted(details.referer),
        _quoted(event.user_agent),
        _word(event.version_id),
        event.request_id,  # x-amz-id-2
        signature,
        None,  # the cipher suite
        authentication,
        _word(event.host),
        f"TLSv{details.tls}" if details.tls else None,
        None,  # the access point
        None,  # whether an ACL was required
    )
    return " ".join("-" if field is None else str(field) for field in fields).encode() + b"\n"


def _word(text: str | None, safe: str = _SAFE) -> str:
    return quote((text or "-")[:_MAX_FIELD_CHARACTERS], safe, errors="replace")


def _quoted(text: str | None) -> str:
    return f'"{_word(text, _SAFE + " ")}"'

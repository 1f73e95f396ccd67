"""Conditional requests (RFC 9110, section 13).

The preconditions of reads are evaluated here. Those of writes are only parsed, because the object store must evaluate
them atomically with the write.
"""

import math
import re
from datetime import UTC
from email.utils import parsedate_to_datetime

from cluster.base.clock import MAX_SKEW_MS
from cluster.objects.model import (
    Absent,
    ETagIn,
    ETagNotIn,
    ModifiedAt,
    Precondition,
    Present,
    SizeIs,
    Version,
)
from s3.errors import S3Error, invalid_argument
from s3.protocol.dates import parse_date
from s3.protocol.messages import Headers, http_date


def etags(header: str) -> list[str]:
    """Splits a list of ETags, and removes their quotes and any W/ prefix. "*" is returned unchanged."""
    tags = []
    for member in header.split(","):
        tag = member.strip()
        tags.append(tag.removeprefix("W/").strip('"'))
    return tags


def http_seconds(header: str) -> float | None:
    """Converts an HTTP date to seconds since 1970, or returns None if it is malformed."""
    try:
        when = parsedate_to_datetime(header)
    except ValueError, TypeError, OverflowError:
        return None
    return (when if when.tzinfo is not None else when.replace(tzinfo=UTC)).timestamp()


def check_read(headers: Headers, version: Version, now: float, *, prefix: bytes = b"") -> None:
    """Evaluates the preconditions of a read in the order of RFC 9110, 13.2.2.

    `prefix` is b"x-amz-copy-source-" for the source of a copy. Raises S3Error: PreconditionFailed (412) or NotModified
    (304).
    """
    if headers.are_plain:
        return
    # In both pairs of headers, the one with ETags takes precedence over the one with a date.
    if (tags := headers.get(prefix + b"if-match")) is not None:
        if not _is_listed(version, tags):
            raise S3Error("PreconditionFailed", Condition="If-Match")
    elif (date := headers.get(prefix + b"if-unmodified-since")) is not None:
        seconds = http_seconds(date)
        if seconds is not None and _is_modified(version, seconds):
            raise S3Error("PreconditionFailed", Condition="If-Unmodified-Since")
    is_copy = prefix != b""
    if (tags := headers.get(prefix + b"if-none-match")) is not None:
        if _is_listed(version, tags):
            raise _unchanged_error("If-None-Match", is_copy=is_copy)
    elif (date := headers.get(prefix + b"if-modified-since")) is not None:
        seconds = http_seconds(date)
        # A date in the future is invalid (RFC 2616, 14.25), since a wrong clock may have given it to other content.
        # A copy still honours such a date, because refusing the copy cannot leave stale content in a cache.
        latest = math.inf if is_copy else now + MAX_SKEW_MS / 1000
        if seconds is not None and seconds <= latest and not _is_modified(version, seconds):
            raise _unchanged_error("If-Modified-Since", is_copy=is_copy)


def _is_listed(version: Version, header: str) -> bool:
    tags = etags(header)
    return "*" in tags or version.etag in tags


def _unchanged_error(condition: str, *, is_copy: bool) -> S3Error:
    if is_copy:
        return S3Error("PreconditionFailed", Condition=condition)
    return S3Error("NotModified")


def applicable_range(headers: Headers, version: Version) -> str | None:
    """Returns the Range header, or None if there is none or If-Range names another version (RFC 9110, 13.1.5).

    The comparison is strong: a weak entity tag never matches, and a date only if it equals Last-Modified.
    """
    wanted = headers.get(b"range")
    condition = headers.get(b"if-range")
    if wanted is None or condition is None or condition.strip('"') == version.etag:
        return wanted
    seconds = version.mtime_ms // 1000
    is_current = http_seconds(condition) == seconds and not _is_modified(version, seconds)
    return wanted if is_current else None


def _is_modified(version: Version, since: float) -> bool:
    """Returns whether the version may be newer than content dated `since`. HTTP dates have whole seconds."""
    modified = version.mtime_ms // 1000
    misdated = version.misdated_ms // 1000
    if since == modified and since != misdated:
        return False
    return since < modified or 0 < since <= misdated


def last_modified(version: Version, now: float) -> bytes:
    """Returns the value of Last-Modified. A date far in the future is replaced by now (RFC 9110, 8.8.2.1)."""
    is_future = version.mtime_ms > now * 1000 + MAX_SKEW_MS
    return http_date(int(now) if is_future else version.mtime_ms // 1000)


def write_conditions(headers: Headers) -> tuple[Precondition, ...]:
    """Parses If-Match and If-None-Match of a PUT, copy, CompleteMultipartUpload or DELETE (RFC 9110, 13.1).

    All forms are accepted, although AWS accepts only some of them.
    """
    if headers.are_plain:
        return ()
    if_match = headers.get(b"if-match")
    none_match = headers.get(b"if-none-match")
    conditions: list[Precondition] = []
    if if_match is not None:
        conditions.append(match(if_match))
    if none_match is not None:
        tags = etags(none_match)
        conditions.append(Absent() if "*" in tags else ETagNotIn(etags=tuple(tags)))
    return tuple(conditions)


def match(if_match: str) -> Precondition:
    """Parses the value of If-Match."""
    tags = etags(if_match)
    return Present() if "*" in tags else ETagIn(etags=tuple(tags))


def size_condition(text: str, name: str) -> Precondition:
    """Parses the size that an object must have to be deleted. Raises S3Error."""
    if not re.fullmatch("[0-9]{1,18}", text):
        raise invalid_argument(name, text)
    return SizeIs(size=int(text))


def time_condition(text: str, name: str) -> Precondition:
    """Parses the modification time that an object must have to be deleted, as an HTTP or ISO 8601 date.

    Raises S3Error for a malformed date, because ignoring the condition could delete the wrong object.
    """
    seconds = http_seconds(text)
    if seconds is None:
        try:
            seconds = parse_date(text)
        except ValueError:
            raise invalid_argument(name, text) from None
    return ModifiedAt(second=int(seconds))

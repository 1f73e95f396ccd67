"""Versions that are imported from another store, and keep the time and the ETag that they had there (ADR 43).

This is an extension of S3 that `storectl migrate` uses. The names of its headers begin with x-amz-, so that signatures
must cover them, and so that all other operations refuse them.
"""

import re

import msgspec

from s3.errors import invalid_argument
from s3.protocol.dates import parse_date
from s3.protocol.messages import Headers

IMPORTED_TIME, IMPORTED_ETAG = "x-amz-storectl-last-modified", "x-amz-storectl-etag"
# AWS uses these actions for the same purpose: a replica keeps the time and the ETag of its source.
MAY_IMPORT, MAY_IMPORT_MARKER = "s3:ReplicateObject", "s3:ReplicateDelete"
# It excludes the period, which marks an encrypted ETag, and all characters that a header or XML would have to escape.
ETAG_FORMAT = re.compile(r"[0-9A-Za-z_-]{1,80}")


class Origin(msgspec.Struct, frozen=True, array_like=True):
    """What a version keeps from another store. If `etag` is empty, the version gets the ETag of its data."""

    mtime_ms: int
    etag: str = ""


def origin_of_headers(headers: Headers) -> Origin | None:
    """Parses the headers of an import, or returns None for an ordinary write. Raises S3Error."""
    date, etag = headers.get(IMPORTED_TIME.encode()), headers.get(IMPORTED_ETAG.encode())
    if date is None and etag is None:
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
    return Origin(round(seconds * 1000), etag or "")

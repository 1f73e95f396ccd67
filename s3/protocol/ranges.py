"""Parses Range headers (RFC 9110, section 14). As in S3, anything but a single byte range is ignored."""

import re

from s3.errors import S3Error, invalid_argument

# Some clients write 2**64 - 1 to mean "to the end".
_RANGE = re.compile(r"bytes=([0-9]{0,40})-([0-9]{0,40})")


def parse_range(header: str | None, size: int) -> tuple[int, int] | None:
    """Returns the half-open byte range (start, stop), or None for the whole object. Raises S3Error (InvalidRange)."""
    if header is None:
        return None
    match = _RANGE.fullmatch(header.strip().replace(" ", ""))
    if match is None or match[0] == "bytes=-":
        # Several ranges, other units or an empty range get status 200 and the whole object.
        return None
    first = match[1]
    last = match[2]
    if not first:
        length = int(last)
        if length == 0:
            raise unsatisfiable(header, size)
        # The suffix of an empty object is satisfiable (14.1.2), but no Content-Range can describe it.
        return (max(0, size - length), size) if size else None
    start = int(first)
    stop = size if not last else min(int(last) + 1, size)
    if last and int(last) < start:
        return None
    if start >= size:
        raise unsatisfiable(header, size)
    return start, stop


def unsatisfiable(header: str, size: int) -> S3Error:
    """Returns the 416 error with its Content-Range header."""
    return S3Error(
        "InvalidRange",
        headers=((b"Content-Range", b"bytes */%d" % size),),
        RangeRequested=header,
        ActualObjectSize=size,
    )


def parse_copy_range(header: str, size: int) -> tuple[int, int]:
    """Parses x-amz-copy-source-range to (start, stop). Raises S3Error unless both ends lie within the source."""
    match = re.fullmatch(r"bytes=([0-9]{1,19})-([0-9]{1,19})", header)
    if match is None:
        raise invalid_argument(
            "x-amz-copy-source-range",
            header,
            "The x-amz-copy-source-range value must be of the form bytes=first-last",
        )
    start = int(match[1])
    stop = int(match[2]) + 1
    if start >= stop or stop > size:
        raise S3Error("InvalidRange", RangeRequested=header, ActualObjectSize=size)
    return start, stop

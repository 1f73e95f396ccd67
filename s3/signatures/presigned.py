"""Turns parameters of a presigned URL to headers: S3 treats them as if the client had sent them as headers.

The SDK for JavaScript makes such URLs by default, and botocore with Version 2. If one was ignored, metadata would be
lost, or a copy would become an empty object.
"""

import re

from msgspec.structs import replace

from s3.errors import S3Error
from s3.messages import Headers, RequestHead
from s3.signatures.sigv4 import query_pairs

_VERSION_2 = re.compile(r"x-amz-[a-z0-9_.-]+|content-type|content-md5")
_VERSION_4 = re.compile(
    r"(?!x-amz-(algorithm|content-sha256|credential|date|expires|security-token|signature|signedheaders)$)x-amz-[a-z0-9_.-]+"
)
_VALUE = re.compile(rb"[^\x00-\x08\x0a-\x1f\x7f]*")  # as s3.http.guard allows it
# The SDK for JavaScript signs without the body, and adds the checksum of an empty one. It is ignored, or the upload
# would fail.
_OF_NOTHING = (b"x-amz-checksum-crc32", b"AAAAAA==")


def with_headers_of_query(head: RequestHead) -> RequestHead:
    """Adds the headers that the URL has as parameters. A header that was sent counts more than a parameter.

    Raises S3Error.
    """
    if b"Signature=" not in head.query:
        return head
    by_version_4 = b"X-Amz-Signature=" in head.query
    known = _VERSION_4 if by_version_4 else _VERSION_2
    found = [
        (name.lower().encode(), value.encode("utf-8", "surrogateescape").strip(b" \t"))
        for name, value in query_pairs(head.query)
        if known.fullmatch(name.lower())
    ]
    if by_version_4 and _OF_NOTHING in found:
        found.remove(_OF_NOTHING)
    found = [(name, value) for name, value in found if name not in head.headers]
    if not all(_VALUE.fullmatch(value) for _, value in found):
        raise S3Error(
            "InvalidArgument", "A header in the query has characters that no header can have."
        )
    return replace(head, headers=Headers((*head.headers.items, *found))) if found else head

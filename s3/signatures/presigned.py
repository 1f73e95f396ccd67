"""Turns parameters of a presigned URL to headers: S3 treats them as if the client had sent them as headers.

The SDK for JavaScript makes such URLs by default, and botocore with Version 2. If one was ignored, metadata would be
lost, or a copy would become an empty object.
"""

import re

from msgspec.structs import replace

from s3.errors import S3Error
from s3.protocol.messages import Headers, RequestHead, decode_header

_AMZ_HEADER = r"x-amz-[!#$%&'*+\-.^_`|~0-9a-z]+"
_VERSION_2 = re.compile(rf"{_AMZ_HEADER}|content-type|content-md5")
_VERSION_4 = re.compile(
    rf"(?!x-amz-(algorithm|content-sha256|credential|date|expires|security-token|signature|signedheaders)$){_AMZ_HEADER}"
)
_VALUE = re.compile(rb"[^\x00-\x08\x0a-\x1f\x7f]*")  # as s3.http.guard allows it
# The SDK for JavaScript signs without the body, and adds the checksum of an empty one. It is ignored, or the upload
# would fail.
_OF_NOTHING = (b"x-amz-checksum-crc32", b"AAAAAA==")


def with_headers_of_query(head: RequestHead) -> RequestHead:
    """Adds the headers that a presigned URL has as parameters.

    Raises:
        S3Error: A value cannot be that of a header, or the request has the header too, with another value.
    """
    names = {name for name, _ in head.parameters}
    by_version_4 = "X-Amz-Signature" in names
    if not by_version_4 and "Signature" not in names:
        return head
    known = _VERSION_4 if by_version_4 else _VERSION_2
    found = [
        (name.lower().encode(), value.encode("utf-8", "surrogateescape").strip(b" \t"))
        for name, value in sorted(head.parameters)  # the signature does not cover their order
        if known.fullmatch(name.lower())
    ]
    if by_version_4 and _OF_NOTHING in found:
        found.remove(_OF_NOTHING)
    # Version 2 signs the resulting headers. Version 4 signs the parameters, so no header may override one.
    for name, value in found if by_version_4 else ():
        if name in head.headers and head.headers.get(name) != decode_header(value):
            raise S3Error("InvalidArgument", f"The header {name.decode()} contradicts the URL.")
    found = [(name, value) for name, value in found if name not in head.headers]
    if not all(_VALUE.fullmatch(value) for _, value in found):
        raise S3Error(
            "InvalidArgument", "A header in the query has characters that no header can have."
        )
    return replace(head, headers=Headers((*head.headers.items, *found))) if found else head

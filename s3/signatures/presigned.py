"""Converts the parameters of a presigned URL to the headers that they stand for, as S3 does.

The SDK for JavaScript creates such URLs by default, and so does botocore with Version 2. Ignoring such a parameter
would lose metadata, or turn a copy into an empty object.
"""

import re
from collections.abc import Sequence

from msgspec.structs import replace

from s3.errors import S3Error
from s3.protocol.messages import Headers, RequestHead, decode_header

_AMZ_HEADER = r"x-amz-[!#$%&'*+\-.^_`|~0-9a-z]+"
_VERSION_2 = re.compile(rf"{_AMZ_HEADER}|content-type|content-md5")
_VERSION_4 = re.compile(
    r"(?!x-amz-(algorithm|content-sha256|credential|date|expires|security-token|signature|signedheaders)$)"
    + _AMZ_HEADER
)
_VALUE = re.compile(rb"[^\x00-\x08\x0a-\x1f\x7f]*")  # what s3.http.guard allows in a header
_DESCRIPTIONS = frozenset(
    {
        "cache-control",
        "content-disposition",
        "content-encoding",
        "content-language",
        "content-type",
        "expires",
    }
)
# The SDK for JavaScript presigns without the body, and adds the checksum of an empty one. That checksum must be
# ignored, or the upload would fail.
_EMPTY_BODY_CHECKSUM = (b"x-amz-checksum-crc32", b"AAAAAA==")


def session_token_of(head: RequestHead) -> str:
    """Returns the session token of a request, from its header or its presigned URL, or "" if it has none."""
    token = head.headers.get(b"x-amz-security-token")
    if token is None and head.parameters:
        token = next(
            (value for name, value in head.parameters if name == "X-Amz-Security-Token"), None
        )
    return token or ""


def with_headers_of_query(head: RequestHead) -> RequestHead:
    """Returns the request with the headers added that its presigned URL carries as parameters.

    Raises:
        S3Error: A value is not valid in a header, or the request has the same header with a different value.
    """
    names = {name for name, _ in head.parameters}
    by_version_4 = "X-Amz-Signature" in names
    if not by_version_4 and "Signature" not in names:
        return head
    header_name = _VERSION_4 if by_version_4 else _VERSION_2
    in_query = [
        (name.lower().encode(), value.encode("utf-8", "surrogateescape").strip(b" \t"))
        for name, value in sorted(head.parameters)  # the signature does not cover their order
        if header_name.fullmatch(name.lower())
    ]
    if by_version_4:
        if _EMPTY_BODY_CHECKSUM in in_query:
            in_query.remove(_EMPTY_BODY_CHECKSUM)
        # Version 2 signs the resulting headers. Version 4 signs the parameters, so no header may override one.
        for name, value in in_query:
            if name in head.headers and head.headers.get(name) != decode_header(value):
                raise S3Error("InvalidArgument", f"The header {name.decode()} contradicts the URL.")
    missing = [(name, value) for name, value in in_query if name not in head.headers]
    return replace(head, headers=_with_more(head.headers, missing)) if missing else head


def with_descriptions_of_query(headers: Headers, parameters: Sequence[tuple[str, str]]) -> Headers:
    """Adds the parameters that describe a new object, such as Cache-Control, as headers.

    MinIO reads them in every upload, presigned or not. A header takes precedence, unless the URL has signed the
    parameter. Raises S3Error if a value is not valid in a header.
    """
    is_version_2 = any(name == "Signature" for name, _ in parameters)  # its Expires ends the URL
    in_query = {
        name.lower().encode(): value.encode("utf-8", "surrogateescape").strip(b" \t")
        for name, value in parameters
        if name.lower() in _DESCRIPTIONS and not (is_version_2 and name == "Expires")
    }
    if any(name == "X-Amz-Signature" for name, _ in parameters):
        headers = Headers(item for item in headers.items if item[0] not in in_query)
    missing = [(name, value) for name, value in in_query.items() if name not in headers]
    return _with_more(headers, missing) if missing else headers


def _with_more(headers: Headers, added: Sequence[tuple[bytes, bytes]]) -> Headers:
    if not all(_VALUE.fullmatch(value) for _, value in added):
        raise S3Error(
            "InvalidArgument",
            "A header in the query has characters that are not allowed in headers.",
        )
    return Headers((*headers.items, *added))

"""Converts the headers and query parameters that MinIO tolerates to the form of AWS. Pure."""

import re
from collections.abc import Callable, Mapping
from urllib.parse import urlencode

from msgspec.structs import replace

from ext.minio.content_types import content_type_of
from s3.dialect import OBJECT_CREATIONS
from s3.objects.metadata import BUCKET_KEY, ENCRYPTION
from s3.policies.acl import CANNED
from s3.protocol.messages import Headers, RequestHead
from s3.protocol.router import QueryString, Route
from s3.protocol.unsupported import BODY_CHECKSUMS, ETAG_CONDITIONS, GRANTS
from s3.request import EXPECTED_OWNER, EXPECTED_SOURCE_OWNER

_ACL = b"x-amz-acl"
_TYPE = b"content-type"
# Clients send these without a value for an option that is not set.
_OPTIONAL_HEADERS = frozenset(
    {
        *map(str.encode, BODY_CHECKSUMS | ETAG_CONDITIONS | GRANTS),
        BUCKET_KEY,
        EXPECTED_OWNER,
        EXPECTED_SOURCE_OWNER,
        b"x-amz-bucket-object-lock-enabled",
        b"x-amz-copy-source-if-match",
    }
)
_WITHIN_UPLOAD = frozenset({"UploadPart", "UploadPartCopy", "CompleteMultipartUpload"})
# Each function returns the value of a parameter in AWS's form, or None to leave it out.
_PARAMETERS: Mapping[str, Callable[[str], str | None]] = {
    "encoding-type": str.lower,
    **dict.fromkeys(("partNumber", "versionId"), lambda text: text or None),
    **dict.fromkeys(
        ("max-keys", "max-parts", "max-uploads"),
        lambda text: "1000" if re.fullmatch("[1-9][0-9]{9,18}", text) else text,
    ),
}


def has_odd_spelling(head: RequestHead, route: Route) -> bool:
    """Returns whether `respell_request` may change anything."""
    for name, text in route.query.pairs:
        if name in _PARAMETERS and _PARAMETERS[name](text) != text:
            return True
    if not head.headers.are_plain:
        for header, value in head.headers.items:
            if not value or header == _ACL or value == b"aes256":
                return True
    return _lacks_length(head) or _is_form_without_type(head, route)


def respell_request(head: RequestHead, route: Route) -> tuple[RequestHead, Route]:
    """Returns the request with its headers and parameters in the form of AWS."""
    items = [
        (name, b"AES256" if (name, value) == (ENCRYPTION, b"aes256") else value)
        for name, value in head.headers.items
        # A signature covers the joined values of a repeated header, so only those may decide.
        if not _asks_nothing(name, head.headers.get(name) or "", route.operation)
    ]
    if _lacks_length(head):
        items.append((b"content-length", b"0"))
    if _is_form_without_type(head, route):
        items = [(name, value) for name, value in items if name != _TYPE]
        items.append((_TYPE, content_type_of((route.key or b"").decode()).encode()))
    converted = ((name, _PARAMETERS.get(name, str)(text)) for name, text in route.query.pairs)
    pairs = [(name, text) for name, text in converted if text is not None]
    query = urlencode(pairs, errors="surrogateescape").encode()
    head = replace(head, headers=Headers(items), query=query)
    return head, replace(route, query=QueryString(pairs))


def _asks_nothing(name: bytes, value: str, operation: str) -> bool:
    """An unknown ACL means private, as on MinIO. Only the creation of an upload can set its ACL."""
    if name == _ACL and value:
        creates = operation in OBJECT_CREATIONS or operation == "CreateBucket"
        return operation in _WITHIN_UPLOAD or (creates and value not in CANNED)
    return not value and name in _OPTIONAL_HEADERS


def _is_form_without_type(head: RequestHead, route: Route) -> bool:
    return head.method == "POST" and route.operation == "PutObject" and not head.headers.get(_TYPE)


def _lacks_length(head: RequestHead) -> bool:
    headers = head.headers
    return (
        head.method == "PUT"
        and b"content-length" not in headers
        and b"transfer-encoding" not in headers
    )

"""Parses request heads, and refuses those that two parsers could read differently.

h11 accepts a bare LF, obs-fold, Content-Length together with Transfer-Encoding, repeated equal Content-Lengths and any
number of headers. Such leniency has been used to smuggle requests past proxies (RFC 9112, sections 2.2, 5.2 and 6.3),
so all of these are refused here. Tests verify that h11 reads each accepted head in the same way.
"""

import re
import string
from urllib.parse import quote_from_bytes

from s3.protocol.messages import Headers, RequestHead

MAX_HEAD_BYTES = 16 * 1024
MAX_TARGET_BYTES = 8 * 1024
MAX_HEADERS = 100

HOST = re.compile(rb"[A-Za-z0-9._~%:\[\]-]{1,261}")  # a name or an address, and a port
_REQUEST_LINE = re.compile(
    rb"([A-Z]{1,16}) (?:(?i:https?)://(%b))?([/?][!-~\x80-\xff]*|\*|) HTTP/(1\.[01])" % HOST.pattern
)
_HEADER = re.compile(rb"([!#$%&'*+\-.^_`|~0-9A-Za-z]+):[\t ]*+([^\x00-\x08\x0a-\x1f\x7f]*+)")
_DIGITS = re.compile(rb"[0-9]{1,19}")


class HeadError(Exception):
    """The request head is refused, and its connection cannot be used any more."""

    def __init__(self, status: int, code: str, message: str) -> None:
        super().__init__(message)
        self.status, self.code = status, code


def parse_head(head: bytes, remote: str, tls: str = "") -> RequestHead:
    """Parses a head, including its final empty line. Raises HeadError if it is invalid or ambiguous."""
    if len(head) > MAX_HEAD_BYTES:
        raise HeadError(400, "RequestHeaderSectionTooLarge", "the request head is too large")
    lines = head.split(b"\r\n")
    assert lines[-2:] == [b"", b""]
    method, authority, target, version = _parse_request_line(lines[0])
    if len(lines) - 3 > MAX_HEADERS:
        raise HeadError(400, "RequestHeaderSectionTooLarge", "too many headers")
    items: list[tuple[bytes, bytes]] = []
    for line in lines[1:-2]:
        found = _HEADER.fullmatch(line)
        if found is None:
            raise HeadError(400, "InvalidRequest", "a header line is malformed")
        items.append((found[1].lower(), found[2].rstrip(b" \t")))
    headers = Headers(items)
    _check_framing(headers)
    hosts = len(headers.all(b"host"))
    if hosts > 1 or (hosts == 0 and version == "1.1"):
        raise HeadError(400, "InvalidRequest", "exactly one Host header is needed")
    if authority is not None:  # it replaces the Host header (RFC 9112, 3.2.2)
        headers = headers.replacing(b"host", authority)
    path, _, query = target.partition(b"?")
    return RequestHead(
        method=method, path=path, query=query, headers=headers, remote=remote,
        http_version=version, scheme="https" if tls else "http", tls=tls,
    )  # fmt: skip


def is_header(name: bytes, value: bytes) -> bool:
    """Returns whether a request could carry this header (RFC 9110, section 5)."""
    found = _HEADER.fullmatch(b"%b:%b" % (name, value))
    return found is not None and found[1] == name


def _parse_request_line(line: bytes) -> tuple[str, bytes | None, bytes, str]:
    """Returns the method, the authority of an absolute URL, the target in ASCII origin form, and the version."""
    found = _REQUEST_LINE.fullmatch(line)
    if found is None:
        raise HeadError(400, "InvalidURI", "the request line is malformed")
    method, authority, target, version = found.groups()
    if not target.startswith(b"/") and (target == b"*") == (authority is not None):
        raise HeadError(400, "InvalidURI", "the request line is malformed")
    if authority is not None and not target.startswith(b"/"):
        target = b"/" + target
    if not target.isascii():  # simple clients send keys as raw UTF-8
        target = quote_from_bytes(target, safe=string.punctuation).encode()
    if len(method) + len(target) + len("  HTTP/1.1") > MAX_TARGET_BYTES:
        raise HeadError(414, "InvalidURI", "the request target is too long")
    return method.decode(), authority, target, version.decode()


def _check_framing(headers: Headers) -> None:
    lengths, encoding = headers.all(b"content-length"), headers.raw(b"transfer-encoding")
    if len(lengths) > 1:
        raise HeadError(400, "InvalidRequest", "Content-Length is given more than once")
    if lengths and _DIGITS.fullmatch(lengths[0]) is None:
        raise HeadError(400, "InvalidRequest", "Content-Length is not a number")
    if encoding is not None and lengths:
        raise HeadError(
            400, "InvalidRequest", "Content-Length and Transfer-Encoding exclude each other"
        )
    if encoding is not None and encoding.lower() != b"chunked":
        raise HeadError(501, "NotImplemented", "the only transfer encoding is chunked")

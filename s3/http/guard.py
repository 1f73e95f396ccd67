"""Validates raw request heads before parsing, and refuses those that two parsers could read differently.

h11 accepts a bare LF, obs-fold, Content-Length together with Transfer-Encoding, repeated equal Content-Lengths and any
number of headers. Such leniency has been used to smuggle requests past proxies (RFC 9112, sections 2.2, 5.2 and 6.3),
so all of these are refused here. The one exception is the length that botocore 1.36 leaves beside a chunked body.
"""

import re
import string
from urllib.parse import quote_from_bytes

import attrs
import h11

from s3.protocol.messages import Headers, RequestHead

MAX_HEAD_BYTES = 16 * 1024
MAX_TARGET_BYTES = 8 * 1024
MAX_HEADERS = 100

HOST = re.compile(rb"[A-Za-z0-9._~%:\[\]-]{1,261}")  # a name or an address, and a port
_REQUEST_LINE = re.compile(
    rb"([A-Z]{1,16}) (?:(?i:https?)://(%b))?([/?][!-~\x80-\xff]*|\*|) (HTTP/1\.[01])" % HOST.pattern
)
_HEADER = re.compile(rb"([!#$%&'*+\-.^_`|~0-9A-Za-z]+):[\t ]*+([^\x00-\x08\x0a-\x1f\x7f]*+)")
_FRAMING = frozenset(
    {
        b"host",
        b"content-length",
        b"transfer-encoding",
        b"connection",
        b"expect",
        b"upgrade",
    }
)
_DIGITS = re.compile(rb"[0-9]{1,19}")


class HeadError(Exception):
    """The request head is refused, and its connection cannot be used any more."""

    def __init__(self, status: int, code: str, message: str) -> None:
        super().__init__(message)
        self.status = status
        self.code = code


@attrs.define
class CheckedHead:
    """A request head that all parsers read alike."""

    headers: list[tuple[bytes, bytes]]  # names in lower case
    # The head, reduced to the headers that determine the framing and the handling of the connection.
    framing: bytes


def parse_head(raw: bytes, remote: str, tls: str = "") -> tuple[RequestHead, h11.Connection]:
    """Parses a request head, and returns it with a parser that is ready for the body. Raises HeadError.

    h11 sees only the framing headers. It would merely copy the others, and is slower at that than the stricter
    `check_head`.
    """
    checked = check_head(raw)
    parser = h11.Connection(h11.SERVER, max_incomplete_event_size=MAX_HEAD_BYTES)
    parser.receive_data(checked.framing)
    try:
        request = parser.next_event()
    except h11.RemoteProtocolError as error:
        raise HeadError(400, "InvalidRequest", str(error)) from error
    if not isinstance(request, h11.Request):
        raise HeadError(400, "InvalidRequest", "a request was expected")
    path, _, query = request.target.partition(b"?")
    head = RequestHead(
        method=request.method.decode(),
        path=path,
        query=query,
        headers=Headers(checked.headers),
        remote=remote,
        http_version=request.http_version.decode(),
        scheme="https" if tls else "http",
        tls=tls,
    )
    return head, parser


def check_head(head: bytes) -> CheckedHead:
    """Splits a head, including its final empty line, into headers. Raises HeadError if it is invalid or ambiguous."""
    if len(head) > MAX_HEAD_BYTES:
        raise HeadError(400, "RequestHeaderSectionTooLarge", "the request head is too large")
    lines = head.split(b"\r\n")
    assert lines[-2:] == [b"", b""]
    request_line, authority = _check_request_line(lines[0])
    if len(lines) - 3 > MAX_HEADERS:
        raise HeadError(400, "RequestHeaderSectionTooLarge", "too many headers")
    headers: list[tuple[bytes, bytes]] = []
    framing: list[tuple[bytes, bytes]] = []
    framing_lines = [request_line]
    for line in lines[1:-2]:
        match = _HEADER.fullmatch(line)
        if match is None:
            raise HeadError(400, "InvalidRequest", "a header line is malformed")
        header = match[1].lower(), match[2].rstrip(b" \t")
        headers.append(header)
        if header[0] in _FRAMING:
            framing.append(header)
            framing_lines.append(line)
    _check_framing(framing, headers)
    hosts = sum(name == b"host" for name, _ in framing)
    if hosts > 1 or (hosts == 0 and request_line.endswith(b"1.1")):
        raise HeadError(400, "InvalidRequest", "exactly one Host header is needed")
    if authority is not None:  # it replaces the Host header (RFC 9112, 3.2.2)
        others = [(name, value) for name, value in headers if name != b"host"]
        headers = [(b"host", authority), *others]
    return CheckedHead(headers, b"\r\n".join((*framing_lines, b"", b"")))


def is_header(name: bytes, value: bytes) -> bool:
    """Returns whether a request could carry this header (RFC 9110, section 5)."""
    match = _HEADER.fullmatch(b"%b:%b" % (name, value))
    return match is not None and match[1] == name


def _check_request_line(line: bytes) -> tuple[bytes, bytes | None]:
    """Returns the line with its target in ASCII origin form, and the authority if the target was an absolute URL."""
    match = _REQUEST_LINE.fullmatch(line)
    if match is None:
        raise HeadError(400, "InvalidURI", "the request line is malformed")
    method, authority, target, version = match.groups()
    if authority is None:
        is_valid = target.startswith(b"/") or target == b"*"
    else:
        is_valid = target != b"*"
        if not target.startswith(b"/"):  # the path of an absolute URL may be empty
            target = b"/" + target
    if not is_valid:
        raise HeadError(400, "InvalidURI", "the request line is malformed")
    if not target.isascii():  # simple clients send keys as raw UTF-8
        target = quote_from_bytes(target, safe=string.punctuation).encode()
    line = b" ".join((method, target, version))
    if len(line) > MAX_TARGET_BYTES:
        raise HeadError(414, "InvalidURI", "the request target is too long")
    return line, authority


def _check_framing(framing: list[tuple[bytes, bytes]], headers: list[tuple[bytes, bytes]]) -> None:
    lengths = [value for name, value in framing if name == b"content-length"]
    encodings = [value.lower() for name, value in framing if name == b"transfer-encoding"]
    if len(lengths) > 1:
        raise HeadError(400, "InvalidRequest", "Content-Length is given more than once")
    if lengths and _DIGITS.fullmatch(lengths[0]) is None:
        raise HeadError(400, "InvalidRequest", "Content-Length is not a number")
    # With botocore's length, the chunks decide, and the connection ends after the response (RFC 9112, 6.1).
    if encodings and lengths and (b"x-amz-decoded-content-length", lengths[0]) not in headers:
        raise HeadError(
            400, "InvalidRequest", "Content-Length and Transfer-Encoding exclude each other"
        )
    if encodings and encodings != [b"chunked"]:
        raise HeadError(501, "NotImplemented", "the only transfer encoding is chunked")

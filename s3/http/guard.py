"""Has h11 parse a request head, and adds the checks that h11 lacks.

h11 accepts a bare LF, obs-fold, control characters, Content-Length together with Transfer-Encoding, repeated equal
Content-Lengths and any number of headers. Such leniency has been used to smuggle requests past proxies (RFC 9112,
sections 2.2, 5.2 and 6.3), so all of these are refused here. The one exception is the length that botocore 1.36 leaves
beside a chunked body.
"""

import re
import string
from urllib.parse import quote_from_bytes

import h11

from s3.protocol.messages import Headers, RequestHead

MAX_HEAD_BYTES = 16 * 1024
MAX_TARGET_BYTES = 8 * 1024
MAX_HEADERS = 100

HOST = re.compile(rb"[A-Za-z0-9._~%:\[\]-]{1,261}")  # a name or an address, and a port
_URL_START = re.compile(rb"(?i:https?)://(%b)(?=[/?]|\Z)" % HOST.pattern)
_METHOD = re.compile(rb"[A-Z]{1,16}")
_LENGTH_LINE = re.compile(rb"\ncontent-length:([^\r]*)", re.IGNORECASE)
_MAX_LENGTH_DIGITS = 19
_NO_CONTROLS = bytes((0x09, *range(0x20, 0x7F), *range(0x80, 0x100)))
_TLS_HANDSHAKE = 0x16  # the first byte that an HTTPS client sends
_BAD_LINE = "illegal request line"  # h11's words


class HeadError(Exception):
    """The request head is refused, and its connection cannot be used any more."""

    def __init__(self, status: int, code: str, message: str) -> None:
        super().__init__(message)
        self.status = status
        self.code = code


def parse_head(raw: bytes, remote: str, tls: str = "") -> tuple[RequestHead, h11.Connection]:
    """Parses a head with its final empty line, and returns it with a parser for the body. Raises HeadError."""
    _check_lines(raw)
    parser = h11.Connection(h11.SERVER, max_incomplete_event_size=MAX_HEAD_BYTES)
    parser.receive_data(raw if raw.isascii() else _with_ascii_target(raw))
    request = _read_request(parser)
    headers = Headers([(name.lower(), value) for name, value in request.headers.raw_items()])
    if b"content-length" in headers:
        _check_length(raw, headers)
    target = request.target
    if not (target.startswith(b"/") or target == b"*"):
        authority, target = _split_url(raw, target)
        headers = headers.replacing(b"host", authority)  # RFC 9112, 3.2.2
    if len(request.method) + len(target) + len(b"  HTTP/1.1") > MAX_TARGET_BYTES:
        raise HeadError(414, "InvalidURI", "the request target is too long")
    path, _, query = target.partition(b"?")
    head = RequestHead(
        method=request.method.decode(),
        path=path,
        query=query,
        headers=headers,
        remote=remote,
        http_version=request.http_version.decode(),
        scheme="https" if tls else "http",
        tls=tls,
    )
    return head, parser


def check_incomplete_head(received: bytearray, checked: int) -> None:
    """Raises HeadError if no further bytes can make a head valid. The first `checked` bytes have passed before."""
    if not received:
        return
    if len(received) > MAX_HEAD_BYTES:
        raise HeadError(400, "RequestHeaderSectionTooLarge", "the request head is too large")
    if received.find(b"\n\n", max(0, checked - 1)) >= 0:
        raise HeadError(400, "InvalidRequest", "a line does not end with CR LF")
    if received[0] == _TLS_HANDSHAKE:
        raise HeadError(400, "InvalidRequest", "this port does not use TLS")


def _check_lines(raw: bytes) -> None:
    """Refuses a head that is too large, or that other parsers could split into other lines."""
    if len(raw) > MAX_HEAD_BYTES:
        raise HeadError(400, "RequestHeaderSectionTooLarge", "the request head is too large")
    lines = raw.count(b"\r\n")
    if lines - 2 > MAX_HEADERS:
        raise HeadError(400, "RequestHeaderSectionTooLarge", "too many headers")
    if len(raw.translate(None, _NO_CONTROLS)) != 2 * lines:
        raise HeadError(400, "InvalidRequest", "a line has a control character")
    if b"\n " in raw or b"\n\t" in raw:
        raise HeadError(400, "InvalidRequest", "a header is folded over several lines")


def _with_ascii_target(raw: bytes) -> bytes:
    """Simple clients send keys as raw UTF-8, which h11 refuses."""
    line, end, rest = raw.partition(b"\r\n")
    return quote_from_bytes(line, safe=f"{string.punctuation} \t").encode() + end + rest


def _read_request(parser: h11.Connection) -> h11.Request:
    try:
        request = parser.next_event()
    except h11.RemoteProtocolError as error:
        if error.error_status_hint == 501:
            raise HeadError(
                501, "NotImplemented", "the only transfer encoding is chunked"
            ) from None
        problem, _, _ = str(error).partition(
            ":"
        )  # the rest quotes the line, which may have a secret
        code = "InvalidURI" if problem == _BAD_LINE else "InvalidRequest"
        raise HeadError(400, code, problem) from None
    assert isinstance(request, h11.Request)
    if not _METHOD.fullmatch(request.method) or request.http_version not in {b"1.1", b"1.0"}:
        raise HeadError(400, "InvalidURI", _BAD_LINE)
    return request


def _check_length(raw: bytes, headers: Headers) -> None:
    """Looks at the raw lines, because h11 has merged equal lengths."""
    length, *others = _LENGTH_LINE.findall(raw)
    length = length.strip()
    if others or b"," in length:
        raise HeadError(400, "InvalidRequest", "Content-Length is given more than once")
    if len(length) > _MAX_LENGTH_DIGITS:
        raise HeadError(400, "InvalidRequest", "Content-Length is too large")
    # With botocore's length, the chunks decide, and the connection ends after the response (RFC 9112, 6.1).
    is_of_botocore = length in headers.all(b"x-amz-decoded-content-length")
    if b"transfer-encoding" in headers and not is_of_botocore:
        raise HeadError(
            400, "InvalidRequest", "Content-Length and Transfer-Encoding exclude each other"
        )


def _split_url(raw: bytes, target: bytes) -> tuple[bytes, bytes]:
    """Returns the authority of an absolute URL, which must have been sent in ASCII, and its path with the query."""
    start = _URL_START.match(target)
    if start is None or not raw.startswith(start[0], raw.index(b" ") + 1):
        raise HeadError(400, "InvalidURI", _BAD_LINE)
    return start[1], b"/" + target[start.end() :].removeprefix(b"/")

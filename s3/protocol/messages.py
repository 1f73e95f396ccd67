"""The types of HTTP requests and responses, independent of any parser or socket."""

import functools
from collections.abc import Callable, Iterable, Sequence
from email.utils import formatdate
from typing import NamedTuple, Protocol, runtime_checkable
from urllib.parse import unquote_to_bytes

import attrs
import msgspec

from cluster.base.deletion_effects import DeletionEffect
from cluster.base.path_sizes import SMALL_WORK
from cluster.objects.model import Reader

UNKNOWN_CLIENT = "unknown"  # in the place of an address, as in RFC 7239, 6.2
OWN_USER_AGENT = b"storectl"  # of the requests that s3.remote sends
# These headers describe how a request is transferred and signed, and say nothing about an object.
_TRANSFER_HEADERS = frozenset(
    {
        b"accept",
        b"accept-encoding",
        b"amz-sdk-invocation-id",
        b"amz-sdk-request",
        b"authorization",
        b"connection",
        b"content-length",
        b"date",
        b"expect",
        b"host",
        b"user-agent",
        b"x-amz-content-sha256",
        b"x-amz-date",
    }
)


class Headers:
    """The headers of a request, with names in lower case.

    The values of a repeated header are joined by commas (RFC 9110, 5.3). Both signature versions sign them in that
    form, so sending one signed header as two does not change what the request means.
    """

    __slots__ = ("_index", "are_plain", "items")

    def __init__(self, items: Iterable[tuple[bytes, bytes]]) -> None:
        self.items: tuple[tuple[bytes, bytes], ...] = tuple(items)  # as sent, in their order
        self._index = dict(self.items)
        if len(self._index) < len(self.items):
            values: dict[bytes, list[bytes]] = {}
            for name, value in self.items:
                values.setdefault(name, []).append(value)
            self._index = {name: b",".join(parts) for name, parts in values.items()}
        # Most requests have no precondition, metadata, checksum, lock or key, so parsers can skip looking for them.
        self.are_plain = self._index.keys() <= _TRANSFER_HEADERS

    def get(self, name: bytes) -> str | None:
        """Returns the value of a header as text (see decode_header), or None if it was not sent."""
        value = self._index.get(name)
        return None if value is None else decode_header(value)

    def raw(self, name: bytes) -> bytes | None:
        """Returns the value of a header as bytes, or None if it was not sent."""
        return self._index.get(name)

    def all(self, name: bytes) -> list[bytes]:
        """Returns the value of each line that has this name."""
        if len(self._index) == len(self.items):  # no name is repeated
            return [self._index[name]] if name in self._index else []
        return [value for known, value in self.items if known == name]

    def has_any(self, names: frozenset[bytes]) -> bool:
        """Returns whether one of these headers was sent."""
        return not names.isdisjoint(self._index)

    def replacing(self, name: bytes, value: bytes) -> Headers:
        """Returns a copy in which this is the only value of the header."""
        others = [header for header in self.items if header[0] != name]
        return Headers([*others, (name, value)])

    def __contains__(self, name: bytes) -> bool:
        return name in self._index


@functools.lru_cache(maxsize=4096)
def http_date(seconds: int) -> bytes:
    """Formats seconds since 1970 as an IMF-fixdate (RFC 9110, 5.6.7)."""
    return formatdate(seconds, usegmt=True).encode()


def decode_header(value: bytes) -> str:
    """Decodes header bytes as UTF-8, or as Latin-1 where they are not UTF-8."""
    try:
        return value.decode()
    except UnicodeDecodeError:
        return value.decode("latin-1")


class RequestHead(msgspec.Struct, frozen=True, kw_only=True, dict=True):
    """A request without its body.

    Behind a trusted proxy, `remote`, `scheme` and the Host header are those of the client's original request.
    """

    method: str
    path: bytes  # percent-encoded as received, begins with "/"
    query: bytes  # as received, without "?"; take all decisions from `parameters` instead
    headers: Headers
    remote: str  # the client's address
    scheme: str = "http"  # or "https"
    http_version: str = "1.1"
    tls: str = ""  # the client's TLS version, such as "1.3"; empty without TLS, and behind a proxy
    # `remote` is a proxy that has not credibly named its client. Logs and limits use it, but policies must not.
    is_relayed: bool = False

    @property
    def source_address(self) -> str:
        """The client's address for policies, or UNKNOWN_CLIENT."""
        return UNKNOWN_CLIENT if self.is_relayed else self.remote

    @functools.cached_property
    def parameters(self) -> tuple[tuple[str, str], ...]:
        """The decoded names and values of the query, in their order.

        Signatures, routing and operations all read these pairs, so that no spelling of a query can mean one thing to
        the verifier and another to the operation. A plus is a space; bytes that are not UTF-8 become surrogates.
        """
        fields = (field.partition(b"=") for field in self.query.split(b"&") if field)
        return tuple(
            (_decode_parameter(name), _decode_parameter(value)) for name, _, value in fields
        )

    @property
    def host(self) -> str:
        """The Host header, with the port if it has one."""
        return self.headers.get(b"host") or ""

    @property
    def origin(self) -> str:
        """The beginning of the URLs by which the client reaches this server, such as "https://s3.example.com"."""
        return f"{self.scheme}://{self.host}"


def _decode_parameter(encoded: bytes) -> str:
    return unquote_to_bytes(encoded.replace(b"+", b" ")).decode("utf-8", "surrogateescape")


class RequestBody(Protocol):
    """The body of a request, without HTTP framing."""

    @property
    def length(self) -> int | None:
        """The Content-Length in bytes: None for a chunked body, and 0 if there is no body."""
        ...

    async def readinto(self, buffer: memoryview) -> int:
        """Reads at least one byte into the buffer and returns the count, or 0 at the end of the body.

        The first call sends "100 Continue" if the client is waiting for it. A cancelled call loses no data: the next
        call continues at the same byte. Raises BodyError.
        """
        ...


class _NoBody:
    length = 0

    async def readinto(self, buffer: memoryview) -> int:
        return 0


NO_BODY: RequestBody = _NoBody()


class BytesBody:
    """The RequestBody for bytes in memory."""

    def __init__(self, data: bytes | bytearray) -> None:
        self._data = data
        self.length = len(data)
        self.received = 0

    async def readinto(self, buffer: memoryview) -> int:
        """See RequestBody."""
        piece = self._data[self.received : self.received + len(buffer)]
        buffer[: len(piece)] = piece
        self.received += len(piece)
        return len(piece)


async def read_short_body(body: RequestBody, limit: int) -> bytes | None:
    """Returns a whole body, or None if it has more than `limit` bytes. Raises BodyError."""
    data = bytearray()
    buffer = memoryview(bytearray(16 * 1024))
    while count := await body.readinto(buffer):
        data += buffer[:count]
        if len(data) > limit:
            return None
    return bytes(data)


class EarlyStart(msgspec.Struct, frozen=True, kw_only=True):
    """The beginning of a slow handler's response: status 200, the headers, the prefix, and then a space each second."""

    after_seconds: float
    headers: Callable[[], list[tuple[bytes, bytes]]]
    prefix: bytes  # the common beginning of every result and error body


@runtime_checkable
class CanStartEarly(Protocol):
    """A request body whose connection can keep the client from timing out while the handler works."""

    def allow_early_start(self, start: EarlyStart) -> None:
        """Lets the response begin early. If it does, the status that the handler returns is not sent."""
        ...


@runtime_checkable
class CountsReceived(Protocol):
    """A request body that knows how many of its bytes have been read."""

    received: int


class BodyError(Exception):
    """The client disconnected, sent malformed framing, or was too slow. The connection cannot be reused."""


class ReadVersion(NamedTuple):
    """The version that a request has read, with the size in bytes that clients see."""

    version_id: bytes | None
    size: int
    etag: str


@attrs.define(kw_only=True)
class Response:
    """A response. `length` is the Content-Length of a streamed `body`, or of a HEAD.

    A streamed body without a `length` is sent as its pieces appear, and needs `close`. Its `next` must return every few
    seconds, if need be with no buffers, so that the server can stop.

    The caller of a Handler must close the body of its response and call `end`, whatever happens to the client.
    """

    status: int
    headers: list[tuple[bytes, bytes]] = attrs.field(factory=list)
    body: bytes | Reader = b""
    length: int | None = None
    close: bool = False  # whether this response ends the connection
    deleted: Sequence[tuple[str, str | None]] = ()  # keys and version ids, for the audit log
    deletion_effects: Sequence[DeletionEffect] = ()  # of each of those, or of a DeleteObject
    denial: str | None = None  # why a part of a successful request was denied, for operators
    read: ReadVersion | None = None  # for event notifications
    error: tuple[str, str] | None = None  # its code and message, which a HEAD has no body for
    on_end: Callable[[int, int, bool], None] | None = None  # gets the arguments of `end`

    def end(self, *, received: int, sent: int, is_complete: bool) -> None:
        """Reports the bytes of both bodies that were transferred, and whether the whole response was sent."""
        on_end = self.on_end
        self.on_end = None
        if on_end is not None:
            on_end(received, sent, is_complete)


class Handler(Protocol):
    """The application behind the HTTP server. Its methods raise nothing but Cancelled."""

    async def handle(self, head: RequestHead, body: RequestBody) -> Response:
        """Answers a request."""
        ...

    def refuse(self, remote: str, status: int, code: str, message: str) -> Response:
        """Returns the response to a request that could not be parsed."""
        ...


def is_replayable(body: RequestBody) -> bool:
    """Returns whether a body is short enough to be kept in memory for a second run of its request (ADR 33)."""
    return body.length is not None and body.length <= SMALL_WORK

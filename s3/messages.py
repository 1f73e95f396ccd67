"""The HTTP messages of the S3 front end: request head, request body, response. Without parser or socket."""

import functools
from collections.abc import Iterable
from email.utils import formatdate
from typing import Protocol

import attrs
import msgspec

from cluster.objects.model import Reader

# They tell how a request is sent and signed, and nothing of an object.
_OF_TRANSFER = frozenset({
    b"accept", b"accept-encoding", b"amz-sdk-invocation-id", b"amz-sdk-request", b"authorization", b"connection",
    b"content-length", b"date", b"expect", b"host", b"user-agent", b"x-amz-content-sha256", b"x-amz-date",
})  # fmt: skip


class Headers:
    """Request headers in their order, duplicates included. Names are in lower case."""

    __slots__ = ("_index", "are_plain", "items")

    def __init__(self, items: Iterable[tuple[bytes, bytes]]) -> None:
        self.items: tuple[tuple[bytes, bytes], ...] = tuple(items)
        self._index = dict(reversed(self.items))  # the first of equal names counts
        # Most requests have no condition, metadata, checksum, lock or key: nobody has to look for them then.
        self.are_plain = self._index.keys() <= _OF_TRANSFER

    def get(self, name: bytes) -> str | None:
        """Returns the first value of a header as text (see decode_header); None: it was not sent."""
        value = self._index.get(name)
        return None if value is None else decode_header(value)

    def raw(self, name: bytes) -> bytes | None:
        """Returns the first value as it was sent."""
        return self._index.get(name)

    def all(self, name: bytes) -> list[bytes]:
        """Returns every value of a header."""
        if len(self._index) == len(self.items):  # no name is repeated
            return [self._index[name]] if name in self._index else []
        return [value for known, value in self.items if known == name]

    def __contains__(self, name: bytes) -> bool:
        return name in self._index


@functools.lru_cache(maxsize=4096)
def http_date(seconds: int) -> bytes:
    """Writes an IMF-fixdate (RFC 9110 5.6.7)."""
    return formatdate(seconds, usegmt=True).encode()


def decode_header(value: bytes) -> str:
    """Decodes header bytes as UTF-8, or as Latin-1 where they are not UTF-8."""
    try:
        return value.decode()
    except UnicodeDecodeError:
        return value.decode("latin-1")


class RequestHead(msgspec.Struct, frozen=True, kw_only=True):
    """A request without its body. `path` and `query` are as received, because they are signed in that form."""

    method: str
    path: bytes  # percent-encoded, begins with "/"
    query: bytes  # without "?"
    headers: Headers
    remote: str  # peer address
    http_version: str = "1.1"
    tls: str = ""  # the version by which this server was reached, such as "1.3"


class RequestBody(Protocol):
    """The body of a request, without HTTP framing."""

    @property
    def length(self) -> int | None:
        """Content-Length; None: the body is chunked; 0: there is none."""
        ...

    async def readinto(self, buffer: memoryview) -> int:
        """Reads at least one byte into the buffer; 0: the end.

        The first call sends "100 Continue" if the client waits for it.

        A cancelled call loses nothing: the next call continues at the same byte. Raises BodyError.
        """
        ...


class BodyError(Exception):
    """The client broke off, sent malformed framing, or was too slow. The connection cannot be used again."""


@attrs.define(kw_only=True)
class Response:
    """A response. `length` is the Content-Length of a streamed `body`, or of a HEAD."""

    status: int
    headers: list[tuple[bytes, bytes]] = attrs.field(factory=list)
    body: bytes | Reader = b""
    length: int | None = None
    close: bool = False  # whether this response ends the connection


class Handler(Protocol):
    """Answers the requests of an HTTP server, as the gateway does. It raises nothing but Cancelled."""

    async def handle(self, head: RequestHead, body: RequestBody) -> Response:
        """Answers a request."""
        ...

    def refuse(self, remote: str, status: int, code: str, message: str) -> Response:
        """Makes the answer to a malformed request."""
        ...

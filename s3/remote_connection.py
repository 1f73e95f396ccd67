"""One HTTP/1.1 connection of a client (RFC 9112).

The connection of httpcore2 is not used, because its locks, traces and separate writes add much to the CPU time for
copying a small object. The streams and the errors are still those of that library. For the same reason, h11 reads only
the responses that are not plain, such as chunked ones. A test compares the two ways of reading.
"""

import re
from collections.abc import AsyncIterable
from contextlib import suppress
from typing import NamedTuple

import h11
import httpcore2
import trio

_IDLE_SECONDS = 5.0  # less than servers wait before they close a connection
_SILENCE_SECONDS = 300.0  # without progress
_MAX_HEAD_BYTES = 100 << 10
_SMALL_BYTES = 64 << 10  # a body up to this size is sent together with its head
_READ_BYTES = 1 << 20  # with 64 KiB, a large body takes four times the CPU
_TOKEN = rb"[-!#$%&'*+.^_`|~0-9A-Za-z]++"
_NAMES = re.compile(_TOKEN)
_NOT_IN_VALUES = re.compile(rb"[\0\n\v\f\r]")
_REQUEST_LINE = re.compile(rb"%b [!-~]++ HTTP/1\.1" % _TOKEN)
_PLAIN_HEAD = re.compile(
    rb"HTTP/1\.1 ([2-5][0-9]{2}) [ -~]*+\r\n((?:%b:[\t -~\x80-\xff]*+\r\n)*+)\r\n" % _TOKEN
)
_LENGTH = re.compile(rb"[0-9]{1,18}")
_WITHOUT_BODY = frozenset({204, 304})


class EncodedRequest(NamedTuple):
    """A request whose headers are complete. Their names are in lower case."""

    method: str
    target: str
    headers: list[tuple[bytes, bytes]]
    body: bytes | AsyncIterable[bytes]


class ResponseHead(NamedTuple):
    """The status and the headers of a final response. Their names are in lower case."""

    status: int
    headers: list[tuple[bytes, bytes]]


class PlainResponse(NamedTuple):
    """A response whose body has a known length, and after which the connection stays open."""

    head: ResponseHead
    head_bytes: int
    body_bytes: int


class RemoteConnection:
    """Carries one request at a time. Call `finish` after each, also if it has failed or was cancelled.

    `send` and `receive` raise NetworkError, TimeoutException or ProtocolError of httpcore2.
    """

    def __init__(self, stream: httpcore2.AsyncNetworkStream) -> None:
        self._stream = stream
        self._idle_until = 0.0
        self._is_sent = False  # the whole request has left
        self._body: _PlainBody | _ParsedBody | None = None

    def is_reusable(self) -> bool:
        """Returns whether an idle connection is still good. It becomes readable when the server closes it."""
        is_fresh = trio.current_time() < self._idle_until
        return is_fresh and not self._stream.get_extra_info("is_readable")

    async def send(self, request: EncodedRequest) -> ResponseHead:
        """Sends a request, and returns the head of its final response."""
        # A server may answer with an error, and close the connection, before it has the whole body.
        with suppress(httpcore2.WriteError):
            await self._write(request)
            self._is_sent = True
        data = await self._stream.read(_SMALL_BYTES, _SILENCE_SECONDS)
        if not data:
            raise httpcore2.RemoteProtocolError("Server disconnected without sending a response.")
        if plain := parse_plain_response(request.method, data):
            self._body = _PlainBody(self._stream, data[plain.head_bytes :], plain.body_bytes)
            return plain.head
        self._body = _ParsedBody(self._stream, request.method, data)
        return await self._body.read_head()

    async def receive(self) -> bytes:
        """Returns the next piece of the response body, or b"" at its end."""
        assert self._body is not None
        return await self._body.receive()

    async def finish(self) -> bool:
        """Returns True if the connection can carry another request, and otherwise closes it."""
        is_clean = self._is_sent and self._body is not None and self._body.has_ended_cleanly()
        self._is_sent = False
        self._body = None
        if not is_clean:
            await self.aclose()
            return False
        self._idle_until = trio.current_time() + _IDLE_SECONDS
        return True

    async def aclose(self) -> None:
        """Closes the connection, without waiting for the server."""
        with trio.CancelScope(shield=True):
            await self._stream.aclose()

    async def _write(self, request: EncodedRequest) -> None:
        unsent = _encode_head(request)
        length = int(dict(request.headers).get(b"content-length", 0))
        left = length
        if isinstance(request.body, bytes):
            left -= len(request.body)
            unsent += request.body
        else:
            if length > _SMALL_BYTES:
                await self._stream.write(unsent, _SILENCE_SECONDS)
                unsent = b""
            async for piece in request.body:
                left -= len(piece)
                if left < 0:
                    break
                if length > _SMALL_BYTES:
                    await self._stream.write(piece, _SILENCE_SECONDS)
                else:
                    unsent += piece
        if left:
            raise httpcore2.LocalProtocolError("The body does not have its declared length.")
        await self._stream.write(unsent, _SILENCE_SECONDS)


def _encode_head(request: EncodedRequest) -> bytes:
    """Raises LocalProtocolError for anything that could end a line or a field early."""
    line = f"{request.method} {request.target} HTTP/1.1".encode()
    names, values = zip(*request.headers, strict=True)
    has_valid_names = all(names) and _NAMES.fullmatch(b"".join(names))
    if not has_valid_names or _NOT_IN_VALUES.search(b"".join(values)):
        raise httpcore2.LocalProtocolError("A header has an illegal character.")
    if not _REQUEST_LINE.fullmatch(line):
        raise httpcore2.LocalProtocolError("The request line has an illegal character.")
    return b"\r\n".join([line, *map(b": ".join, request.headers), b"", b""])


def parse_plain_response(method: str, data: bytes) -> PlainResponse | None:
    """Returns None unless the data begins with the whole head of a plain response to a request with this method."""
    match = _PLAIN_HEAD.match(data)
    if match is None:
        return None
    headers = []
    lengths = []
    for line in match[2].splitlines():
        name, _, value = line.partition(b":")
        name = name.lower()
        value = value.strip()
        headers.append((name, value))
        if name == b"content-length":
            lengths.append(value)
        elif name == b"transfer-encoding" or (name == b"connection" and value != b"keep-alive"):
            return None
    if len(lengths) > 1 or not all(map(_LENGTH.fullmatch, lengths)):
        return None
    head = ResponseHead(int(match[1]), headers)
    if method == "HEAD" or head.status in _WITHOUT_BODY:
        return PlainResponse(head, match.end(), 0)
    return PlainResponse(head, match.end(), int(lengths[0])) if lengths else None


class _PlainBody:
    """A body of `length` bytes, of which `received` has arrived with the head."""

    def __init__(self, stream: httpcore2.AsyncNetworkStream, received: bytes, length: int) -> None:
        self._stream = stream
        self._received = received
        self._left = length

    async def receive(self) -> bytes:
        if not self._left:
            return b""
        data = self._received or await self._stream.read(_READ_BYTES, _SILENCE_SECONDS)
        if not data:
            raise httpcore2.RemoteProtocolError("The response is incomplete.")
        piece = data[: self._left]
        self._received = data[self._left :]
        self._left -= len(piece)
        return piece

    def has_ended_cleanly(self) -> bool:
        return not (self._left or self._received)


class _ParsedBody:
    """Any other response, which h11 reads. It begins with `received`."""

    def __init__(self, stream: httpcore2.AsyncNetworkStream, method: str, received: bytes) -> None:
        self._stream = stream
        self._http = h11.Connection(h11.CLIENT, max_incomplete_event_size=_MAX_HEAD_BYTES)
        # Of the request, only the method affects the framing of the response.
        self._http.send(h11.Request(method=method, target="/", headers=[("host", "server")]))
        self._http.send(h11.EndOfMessage())
        self._http.receive_data(received)

    async def read_head(self) -> ResponseHead:
        while not isinstance(event := await self._next_event(_SMALL_BYTES), h11.Response):
            if not isinstance(event, h11.InformationalResponse):
                raise httpcore2.RemoteProtocolError("Server has left the protocol.")
        return ResponseHead(event.status_code, list(event.headers))

    async def receive(self) -> bytes:
        while self._http.their_state is h11.SEND_BODY:
            event = await self._next_event(_READ_BYTES)
            if isinstance(event, h11.Data) and event.data:
                return bytes(event.data)
        if self._http.their_state is h11.ERROR:
            raise httpcore2.RemoteProtocolError("The response is incomplete.")
        return b""

    def has_ended_cleanly(self) -> bool:
        http = self._http
        is_complete = http.our_state is h11.DONE and http.their_state is h11.DONE
        return is_complete and not http.trailing_data[0]

    async def _next_event(self, max_bytes: int) -> object:
        try:
            while (event := self._http.next_event()) is h11.NEED_DATA:
                data = await self._stream.read(max_bytes, _SILENCE_SECONDS)
                if not data and self._http.their_state is h11.SEND_RESPONSE:
                    raise httpcore2.RemoteProtocolError(
                        "Server disconnected without sending a response."
                    )
                self._http.receive_data(data)
        except h11.RemoteProtocolError as error:
            raise httpcore2.RemoteProtocolError(str(error)) from error
        return event

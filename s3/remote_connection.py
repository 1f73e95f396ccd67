"""One HTTP/1.1 connection of a client (RFC 9112).

The connection of httpcore2 is not used, because its locks, traces and separate writes add much to the CPU time for
copying a small object. The errors are still those of that library. For the same reason, h11 reads only
the responses that are not plain, such as chunked ones. A test compares the two ways of reading.
"""

import math
import re
from collections.abc import AsyncIterable
from typing import NamedTuple

import h11
import httpcore2
import trio

from cluster.base.supervision import run_together
from s3.remote_stream import SILENCE_SECONDS, RemoteStream

_IDLE_SECONDS = 5.0  # less than servers wait before they close a connection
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
_FIRST_REFUSAL = 300  # the lowest status that is no success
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

    def __init__(self, stream: RemoteStream) -> None:
        self._stream = stream
        self._idle_until = 0.0
        self._is_sent = False  # the whole request has left
        self._body: _PlainBody | _ParsedBody | None = None

    def is_reusable(self) -> bool:
        """Returns whether an idle connection is still good. It becomes readable when the server closes it."""
        is_fresh = trio.current_time() < self._idle_until
        return is_fresh and not self._stream.is_readable()

    async def send(self, request: EncodedRequest) -> ResponseHead:
        """Sends a request, and returns the head of its final response."""
        length = int(dict(request.headers).get(b"content-length", 0))
        if length > _SMALL_BYTES:
            head = await self._send_while_reading(request, length)
        else:
            await self._write(request, length)
            head = await self._read_head(request.method)
        if self._stream.has_stopped_sending and head.status < _FIRST_REFUSAL:
            raise httpcore2.WriteError("The server has answered without taking the whole request.")
        return head

    async def _send_while_reading(self, request: EncodedRequest, length: int) -> ResponseHead:
        """Stops sending if the server refuses the request early (RFC 9112, 9.5). Only h11 reads such a response."""
        body = self._body = _ParsedBody(self._stream, request.method)
        waiting = trio.CancelScope()
        heads: list[ResponseHead] = []

        async def write() -> None:
            await self._write(request, length)
            waiting.relative_deadline = SILENCE_SECONDS

        async def read() -> None:
            heads.append(await body.read_head(math.inf))
            if heads[0].status >= _FIRST_REFUSAL and not self._is_sent:
                self._stream.stop_sending()

        with waiting:
            await run_together(write, read)
            return heads[0]
        raise httpcore2.ReadTimeout(f"no answer in {SILENCE_SECONDS:.0f} s")

    async def _read_head(self, method: str) -> ResponseHead:
        data = await self._stream.read(_SMALL_BYTES)
        if not data:
            raise httpcore2.RemoteProtocolError("Server disconnected without sending a response.")
        if plain := parse_plain_response(method, data):
            self._body = _PlainBody(self._stream, data[plain.head_bytes :], plain.body_bytes)
            return plain.head
        self._body = _ParsedBody(self._stream, method, data)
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
        await self._stream.aclose()

    async def _write(self, request: EncodedRequest, length: int) -> None:
        unsent = _encode_head(request)
        left = length
        if isinstance(request.body, bytes):
            left -= len(request.body)
            unsent += request.body
        else:
            if length > _SMALL_BYTES:
                await self._stream.write(unsent)
                unsent = b""
            async for piece in request.body:
                left -= len(piece)
                if left < 0:
                    break
                if length > _SMALL_BYTES:
                    await self._stream.write(piece)
                else:
                    unsent += piece
                if self._stream.has_stopped_sending:
                    return
        if left:
            raise httpcore2.LocalProtocolError("The body does not have its declared length.")
        await self._stream.write(unsent)
        self._is_sent = not self._stream.has_stopped_sending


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

    def __init__(self, stream: RemoteStream, received: bytes, length: int) -> None:
        self._stream = stream
        self._received = received
        self._left = length

    async def receive(self) -> bytes:
        if not self._left:
            return b""
        data = self._received or await self._stream.read(_READ_BYTES)
        if not data:
            raise httpcore2.RemoteProtocolError("The response is incomplete.")
        piece = data[: self._left]
        self._received = data[self._left :]
        self._left -= len(piece)
        return piece

    def has_ended_cleanly(self) -> bool:
        return not (self._left or self._received)


class _ParsedBody:
    """Any response, which h11 reads. It begins with `received`."""

    def __init__(self, stream: RemoteStream, method: str, received: bytes = b"") -> None:
        self._stream = stream
        self._http = h11.Connection(h11.CLIENT, max_incomplete_event_size=_MAX_HEAD_BYTES)
        # Of the request, only the method affects the framing of the response.
        self._http.send(h11.Request(method=method, target="/", headers=[("host", "server")]))
        self._http.send(h11.EndOfMessage())
        if received:
            self._http.receive_data(received)

    async def read_head(self, seconds: float = SILENCE_SECONDS) -> ResponseHead:
        while not isinstance(event := await self._next_event(_SMALL_BYTES, seconds), h11.Response):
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

    async def _next_event(self, max_bytes: int, seconds: float = SILENCE_SECONDS) -> object:
        try:
            while (event := self._http.next_event()) is h11.NEED_DATA:
                data = await self._stream.read(max_bytes, seconds)
                if not data and self._http.their_state is h11.SEND_RESPONSE:
                    raise httpcore2.RemoteProtocolError(
                        "Server disconnected without sending a response."
                    )
                self._http.receive_data(data)
        except h11.RemoteProtocolError as error:
            raise httpcore2.RemoteProtocolError(str(error)) from error
        return event

"""One HTTP/1.1 connection of a client, on h11.

The connection of httpcore2 is not used, because its locks, traces and separate writes add much to the CPU time for
copying a small object. The errors are still those of that library.
"""

import math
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
_FIRST_REFUSAL = 300  # the lowest status that is no success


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


class RemoteConnection:
    """Carries one request at a time. Call `finish` after each, also if it has failed or was cancelled.

    `send` and `receive` raise NetworkError, TimeoutException or ProtocolError of httpcore2.
    """

    def __init__(self, stream: RemoteStream) -> None:
        self._stream = stream
        self._http = h11.Connection(h11.CLIENT, max_incomplete_event_size=_MAX_HEAD_BYTES)
        self._idle_until = 0.0
        self._is_sent = False  # the whole request has left

    def is_reusable(self) -> bool:
        """Returns whether an idle connection is still good. It becomes readable when the server closes it."""
        is_fresh = trio.current_time() < self._idle_until
        return is_fresh and not self._stream.is_readable()

    async def send(self, request: EncodedRequest) -> ResponseHead:
        """Sends a request, and returns the head of its final response."""
        start = self._encode_head(request)
        length = int(dict(request.headers).get(b"content-length", 0))
        if length > _SMALL_BYTES:
            head = await self._send_while_reading(start, request.body)
        else:
            await self._write(start, request.body, is_small=True)
            head = await self._read_head(SILENCE_SECONDS)
        if self._stream.has_stopped_sending and head.status < _FIRST_REFUSAL:
            raise httpcore2.WriteError("The server has answered without taking the whole request.")
        return head

    async def _send_while_reading(
        self, start: bytes, body: bytes | AsyncIterable[bytes]
    ) -> ResponseHead:
        """Stops sending if the server refuses the request early (RFC 9112, 9.5)."""
        waiting = trio.CancelScope()
        heads: list[ResponseHead] = []

        async def write() -> None:
            await self._write(start, body, is_small=False)
            waiting.relative_deadline = SILENCE_SECONDS

        async def read() -> None:
            heads.append(await self._read_head(math.inf))
            if heads[0].status >= _FIRST_REFUSAL and not self._is_sent:
                self._stream.stop_sending()

        with waiting:
            await run_together(write, read)
            return heads[0]
        raise httpcore2.ReadTimeout(f"no answer in {SILENCE_SECONDS:.0f} s")

    async def receive(self) -> bytes:
        """Returns the next piece of the response body, or b"" at its end."""
        while self._http.their_state is h11.SEND_BODY:
            event = await self._next_event(_READ_BYTES, SILENCE_SECONDS)
            if isinstance(event, h11.Data) and event.data:
                return bytes(event.data)
        if self._http.their_state is h11.ERROR:
            raise httpcore2.RemoteProtocolError("The response is incomplete.")
        return b""

    async def finish(self) -> bool:
        """Returns True if the connection can carry another request, and otherwise closes it."""
        http = self._http
        is_complete = self._is_sent and http.our_state is http.their_state is h11.DONE
        self._is_sent = False
        if not is_complete or http.trailing_data[0]:
            await self.aclose()
            return False
        http.start_next_cycle()
        self._idle_until = trio.current_time() + _IDLE_SECONDS
        return True

    async def aclose(self) -> None:
        """Closes the connection, without waiting for the server."""
        await self._stream.aclose()

    def _encode_head(self, request: EncodedRequest) -> bytes:
        headers = [(name, value.strip(b" \t")) for name, value in request.headers]
        try:
            head = h11.Request(method=request.method, target=request.target, headers=headers)
        except h11.LocalProtocolError, UnicodeEncodeError:  # its text may quote a secret
            problem = "The request line or a header has an illegal character."
            raise httpcore2.LocalProtocolError(problem) from None
        return self._http.send(head)

    def _encode_body(self, event: h11.Data | h11.EndOfMessage) -> bytes:
        try:
            return self._http.send(event)
        except h11.LocalProtocolError as error:
            problem = "The body does not have its declared length."
            raise httpcore2.LocalProtocolError(problem) from error

    async def _write(
        self, unsent: bytes, body: bytes | AsyncIterable[bytes], *, is_small: bool
    ) -> None:
        if isinstance(body, bytes):
            unsent += self._encode_body(h11.Data(body))
        elif is_small:
            async for piece in body:
                unsent += self._encode_body(h11.Data(piece))
        else:
            await self._stream.write(unsent)
            unsent = b""
            async for piece in body:
                await self._stream.write(self._encode_body(h11.Data(piece)))
                if self._stream.has_stopped_sending:
                    return
        await self._stream.write(unsent + self._encode_body(h11.EndOfMessage()))
        self._is_sent = not self._stream.has_stopped_sending

    async def _read_head(self, seconds: float) -> ResponseHead:
        while not isinstance(event := await self._next_event(_SMALL_BYTES, seconds), h11.Response):
            if not isinstance(event, h11.InformationalResponse):
                raise httpcore2.RemoteProtocolError("Server has left the protocol.")
        return ResponseHead(event.status_code, list(event.headers))

    async def _next_event(self, max_bytes: int, seconds: float) -> object:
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

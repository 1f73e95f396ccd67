"""One HTTP/1.1 connection of a client, which h11 frames (RFC 9112).

The connection of httpcore2 is not used, because its locks, traces and separate writes add much to the CPU time for
copying a small object. The streams and the errors are still those of that library.
"""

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


class EncodedRequest(NamedTuple):
    """A request whose headers are complete. Their names are in lower case."""

    method: str
    target: str
    headers: list[tuple[bytes, bytes]]
    body: bytes | AsyncIterable[bytes]


class RemoteConnection:
    """Carries one request at a time. Call `finish` after each, also if it has failed or was cancelled.

    `send` and `receive` raise NetworkError, TimeoutException or ProtocolError of httpcore2.
    """

    def __init__(self, stream: httpcore2.AsyncNetworkStream) -> None:
        self._stream = stream
        self._http = h11.Connection(h11.CLIENT, max_incomplete_event_size=_MAX_HEAD_BYTES)
        self._idle_until = 0.0

    def is_reusable(self) -> bool:
        """Returns whether an idle connection is still good. It becomes readable when the server closes it."""
        is_fresh = trio.current_time() < self._idle_until
        return is_fresh and not self._stream.get_extra_info("is_readable")

    async def send(self, request: EncodedRequest) -> h11.Response:
        """Sends a request, and returns the head of its final response."""
        try:
            # A server may answer with an error, and close the connection, before it has the whole body.
            with suppress(httpcore2.WriteError):
                await self._write(request)
        except h11.LocalProtocolError as error:
            raise httpcore2.LocalProtocolError(str(error)) from error
        while not isinstance(event := await self._next_event(_SMALL_BYTES), h11.Response):
            if not isinstance(event, h11.InformationalResponse):
                raise httpcore2.RemoteProtocolError("Server has left the protocol.")
        return event

    async def receive(self) -> bytes:
        """Returns the next piece of the response body, or b"" at its end."""
        while self._http.their_state is h11.SEND_BODY:
            event = await self._next_event(_READ_BYTES)
            if isinstance(event, h11.Data) and event.data:
                return bytes(event.data)
        if self._http.their_state is h11.ERROR:
            raise httpcore2.RemoteProtocolError("The response is incomplete.")
        return b""

    async def finish(self) -> bool:
        """Returns True if the connection can carry another request, and otherwise closes it."""
        http = self._http
        is_complete = http.our_state is h11.DONE and http.their_state is h11.DONE
        if not is_complete or http.trailing_data[0]:
            await self.aclose()
            return False
        http.start_next_cycle()
        self._idle_until = trio.current_time() + _IDLE_SECONDS
        return True

    async def aclose(self) -> None:
        """Closes the connection, without waiting for the server."""
        with trio.CancelScope(shield=True):
            await self._stream.aclose()

    async def _write(self, request: EncodedRequest) -> None:
        http = self._http
        head = h11.Request(method=request.method, target=request.target, headers=request.headers)
        unsent = http.send(head)
        if isinstance(request.body, bytes):
            unsent += http.send(h11.Data(request.body))
        elif int(dict(request.headers).get(b"content-length", 0)) <= _SMALL_BYTES:
            async for piece in request.body:
                unsent += http.send(h11.Data(piece))
        else:
            await self._stream.write(unsent, _SILENCE_SECONDS)
            unsent = b""
            async for piece in request.body:
                await self._stream.write(http.send(h11.Data(piece)), _SILENCE_SECONDS)
        end = http.send(h11.EndOfMessage())
        try:
            await self._stream.write(unsent + end, _SILENCE_SECONDS)
        except BaseException:
            http.send_failed()
            raise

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

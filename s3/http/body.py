"""Reads the body of an HTTP/1.1 request (RFC 9112, 6).

A body with Content-Length is received directly into the caller's buffer. h11 parses a chunked one.
"""

from typing import Protocol

import h11

from s3.protocol.messages import BodyError, EarlyStart, RequestHead
from s3.shares import wait_for_turn

_MAX_DRAIN_BYTES = 64 * 1024
_SKIP_BYTES = 8 * 1024  # at a time, so that a body that never arrives costs little memory
_EVENTS_PER_TURN = 64  # one read of the socket can bring ten thousand tiny chunks


class _Connection(Protocol):
    """What a body needs of s3.http.connection.Connection."""

    def take_received(self, buffer: memoryview) -> int: ...
    async def receive_into(self, buffer: memoryview, expected: int) -> int: ...
    async def receive(self, expected: int) -> bytes: ...
    def give_back(self, data: bytes) -> None: ...
    async def send_continue(self) -> None: ...
    def allow_early_start(self, start: EarlyStart) -> None: ...


class ConnectionBody:
    """The body of one request. Implements s3.protocol.messages.RequestBody and its two extensions."""

    def __init__(self, connection: _Connection, head: RequestHead, parser: h11.Connection) -> None:
        self._connection = connection
        self._parser = parser
        length = head.headers.raw(b"content-length")
        self._chunked = b"transfer-encoding" in head.headers
        self._left = 0 if length is None else int(length)
        self.length: int | None = None if self._chunked else self._left
        self._ended = not self._chunked and self._left == 0
        self.wants_continue = (head.headers.raw(b"expect") or b"").lower() == b"100-continue"
        self._least_length = _decoded_length(head) if self._chunked else 0
        self._chunk = memoryview(b"")
        self._events = 0  # of the parser
        self.received = 0

    @property
    def is_read(self) -> bool:
        """Whether the whole body has been read from the connection."""
        return self._ended

    @property
    def is_worth_reading(self) -> bool:
        """Whether reading the rest of the body costs less than a new connection."""
        # A client that waits for "100 Continue" may or may not send its body after the answer.
        is_small = not self._chunked and self._left <= _MAX_DRAIN_BYTES and not self.wants_continue
        return self._ended or is_small

    def allow_early_start(self, start: EarlyStart) -> None:
        """See CanStartEarly."""
        self._connection.allow_early_start(start)

    async def skip(self) -> None:
        """Reads and discards the rest of the body."""
        scratch = memoryview(bytearray(min(self._left, _SKIP_BYTES)))
        while await self.readinto(scratch):
            pass

    async def readinto(self, buffer: memoryview) -> int:
        """See RequestBody."""
        if self._ended or not buffer:
            return 0
        if self.wants_continue:
            await self._connection.send_continue()
            self.wants_continue = False
        if self._chunked:
            return await self._read_chunked(buffer)
        part = buffer[: self._left]
        count = self._connection.take_received(part)
        if not count:
            count = await self._connection.receive_into(part, len(part))
        if not count:
            raise BodyError("the client closed the connection before the end of the body")
        self._left -= count
        self.received += count
        self._ended = self._left == 0
        return count

    async def _read_chunked(self, buffer: memoryview) -> int:
        while not self._chunk:
            self._events += 1
            if self._events % _EVENTS_PER_TURN == 0:
                await wait_for_turn()
            try:
                event = self._parser.next_event()
            except h11.RemoteProtocolError as error:
                raise BodyError(str(error)) from error
            if event is h11.NEED_DATA:
                data = await self._connection.receive(max(0, self._least_length - self.received))
                if not data:
                    raise BodyError("the client closed the connection before the end of the body")
                self._parser.receive_data(data)
            elif isinstance(event, h11.Data):
                self._chunk = memoryview(event.data)
            elif isinstance(event, h11.EndOfMessage):
                self._ended = True
                self._connection.give_back(self._parser.trailing_data[0])
                return 0
            else:
                raise BodyError("the body is malformed")
        count = min(len(buffer), len(self._chunk))
        buffer[:count] = self._chunk[:count]
        self._chunk = self._chunk[count:]
        self.received += count
        return count


def _decoded_length(head: RequestHead) -> int:
    """Returns the length of an aws-chunked body without its framing, or 0. A wrong one only delays its sender."""
    text = head.headers.raw(b"x-amz-decoded-content-length") or b""
    return int(text) if text.isdigit() and len(text) < 20 else 0

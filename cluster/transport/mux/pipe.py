"""The byte transport under a MuxLink, and its implementation for a socket with or without TLS."""

import os
from collections.abc import Callable
from typing import Final, Protocol

import trio

from cluster.base.low_water import wait_for_bytes
from cluster.transport.mux.stream import Waiter
from cluster.transport.progress import ByteCounts, count_tcp_bytes
from cluster.transport.tls.session import RECORD_BYTES
from cluster.transport.tls.stream import TlsStream

_READ_BYTES: Final = 256 << 10
_CONNECTION_ERRORS: Final = (OSError, trio.BrokenResourceError, trio.ClosedResourceError)


class Pipe(Protocol):
    """An ordered byte stream to a peer. Received bytes go to a callback, in the task that reads the socket."""

    @property
    def is_ready(self) -> bool:
        """Whether `write` may be called. If it is false, the `on_ready` callback of `run` is called when it changes."""
        ...

    def count_bytes(self) -> ByteCounts:
        """Returns how far both directions have got."""
        ...

    def write(self, data: bytes) -> None:
        """Sends what the socket accepts, and buffers the rest. Requires `is_ready`, and never waits or raises."""
        ...

    def close(self, reason: str) -> None:
        """Closes the connection, and sends the reason to the peer if possible."""
        ...

    async def run(self, receive: Callable[[bytes], int], on_ready: Callable[[], None]) -> str:
        """Passes all received bytes to `receive` until the connection ends, and returns the reason why it ended.

        `receive` returns how many more bytes are certain to follow.
        """
        ...


class SocketPipe:
    """A Pipe over a connected TCP or Unix socket."""

    def __init__(self, stream: trio.SocketStream, tls: TlsStream | None = None) -> None:
        """`tls`, if given, must wrap `stream` and have completed its handshake."""
        self._stream = stream
        self._tls = tls
        self._unsent = memoryview(b"")  # bytes that the socket has not accepted yet
        self._writer = Waiter()  # wakes the task that sends them
        self._reason = ""

    @property
    def is_ready(self) -> bool:
        """See Pipe."""
        return not self._unsent

    def count_bytes(self) -> ByteCounts:
        """See Pipe."""
        return count_tcp_bytes(self._stream.socket)

    def write(self, data: bytes) -> None:
        """See Pipe."""
        if self._reason:
            return
        try:
            if self._tls is not None:
                data = self._tls.encrypt(data)
            sent = os.write(self._stream.socket.fileno(), data)
        except BlockingIOError:
            sent = 0
        except _CONNECTION_ERRORS as error:
            self.close(f"the connection was lost: {error}")
            return
        if sent < len(data):
            self._unsent = memoryview(data)[sent:]
            self._writer.wake()

    def close(self, reason: str) -> None:
        """See Pipe."""
        if not self._reason:
            self._reason = reason
            self._stream.socket.close()

    async def run(self, receive: Callable[[bytes], int], on_ready: Callable[[], None]) -> str:
        """See Pipe."""
        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._send_unsent, on_ready)
                await self._read(receive)
                nursery.cancel_scope.cancel()
        finally:
            self.close("the connection was aborted")
        return self._reason

    async def _read(self, receive: Callable[[bytes], int]) -> None:
        """Passes the received bytes to `receive`, decrypted if there is TLS, until the connection is closed or lost."""
        socket = self._stream.socket
        tls = self._tls
        expected = 0
        try:
            if tls is not None:
                receive(tls.decrypt(b""))  # records that arrived together with the greeting
            while not self._reason:
                await wait_for_bytes(socket, expected)
                data = os.read(socket.fileno(), _READ_BYTES)
                if not data:
                    self.close("the peer has closed the connection")
                elif tls is None:
                    receive(data)
                else:  # OpenSSL may already hold most of one record
                    expected = receive(tls.decrypt(data)) - RECORD_BYTES
        except _CONNECTION_ERRORS as error:
            self.close(f"the connection was lost: {error}")

    async def _send_unsent(self, on_ready: Callable[[], None]) -> None:
        """Sends the bytes that `write` could not, and calls `on_ready` each time that it has caught up."""
        try:
            while True:
                while not self._unsent:
                    await self._writer.sleep()
                await self._stream.send_all(self._unsent)
                self._unsent = memoryview(b"")
                on_ready()
        except _CONNECTION_ERRORS as error:
            self.close(f"the connection was lost: {error}")

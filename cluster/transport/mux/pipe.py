"""Defines what carries the bytes of a MuxLink, and implements it over a socket, with or without TLS."""

import os
from collections.abc import Callable
from typing import Final, Protocol

import trio

from cluster.transport.mux.stream import Waiter
from cluster.transport.tls.stream import TlsStream

_READ_BYTES: Final = 256 << 10
_LOST: Final = (OSError, trio.BrokenResourceError, trio.ClosedResourceError)


class Pipe(Protocol):
    """Carries bytes to and from a peer, in order. The task that hears the network hands them on."""

    @property
    def is_ready(self) -> bool:
        """Whether `write` may be called. If not, the `on_ready` of `run` is called once it may."""
        ...

    def write(self, data: bytes) -> None:
        """Sends at once what the network takes, and the rest later. Never waits or raises; call it when ready."""
        ...

    def close(self, reason: str) -> None:
        """Ends the connection, and tells the peer the reason if possible."""
        ...

    async def run(self, receive: Callable[[bytes], None], on_ready: Callable[[], None]) -> str:
        """Gives `receive` all that arrives, until the connection ends. Returns the reason."""
        ...


class SocketPipe:
    """Implements Pipe over a connected TCP or unix socket."""

    def __init__(self, stream: trio.SocketStream, tls: TlsStream | None = None) -> None:
        """`tls` runs over the stream, and has done its handshake."""
        self._stream, self._tls = stream, tls
        self._rest = memoryview(b"")  # what the socket did not take
        self._wanted = Waiter()  # the task that sends it
        self._reason = ""

    @property
    def is_ready(self) -> bool:
        """See Pipe."""
        return not self._rest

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
        except _LOST as error:
            self.close(f"the connection was lost: {error}")
            return
        if sent < len(data):
            self._rest = memoryview(data)[sent:]
            self._wanted.wake()

    def close(self, reason: str) -> None:
        """See Pipe."""
        if not self._reason:
            self._reason = reason
            self._stream.socket.close()

    async def run(self, receive: Callable[[bytes], None], on_ready: Callable[[], None]) -> str:
        """See Pipe."""
        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._send_rest, on_ready)
                await self._read(receive)
                nursery.cancel_scope.cancel()
        finally:
            self.close("the connection was given up")
        return self._reason

    async def _read(self, receive: Callable[[bytes], None]) -> None:
        socket, tls = self._stream.socket, self._tls
        try:
            if tls is not None:
                receive(tls.decrypt(b""))  # what came with the greeting
            while not self._reason:
                await trio.lowlevel.wait_readable(socket)
                data = os.read(socket.fileno(), _READ_BYTES)
                if data:
                    receive(data if tls is None else tls.decrypt(data))
                else:
                    self.close("the peer has closed the connection")
        except _LOST as error:
            self.close(f"the connection was lost: {error}")

    async def _send_rest(self, on_ready: Callable[[], None]) -> None:
        try:
            while True:
                while not self._rest:
                    await self._wanted.sleep()
                await self._stream.send_all(self._rest)
                self._rest = memoryview(b"")
                on_ready()
        except _LOST as error:
            self.close(f"the connection was lost: {error}")

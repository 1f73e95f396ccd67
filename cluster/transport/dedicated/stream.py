"""A TLS connection that carries one RPC at a time, without a multiplexer. TCP is its only flow control.

Blocks are encrypted from the buffers of the sender, and decrypted into those of the receiver, by the task of the RPC.
Nothing marks the end of an RPC. If both sides have seen its last message, they keep the connection for the next one.
Any other end closes the connection, which is also how an RPC is cancelled.
"""

import os
import ssl
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Final

import trio

from cluster.base.low_water import wait_for_bytes
from cluster.transport.base import Blob, CallStream, OnBytes
from cluster.transport.progress import Progress, count_tcp_bytes
from cluster.transport.tls.session import RECORD_BYTES
from cluster.transport.tls.stream import TlsStream

# An ssl.MemoryBIO never shrinks, so this bounds the memory of each direction of a connection.
_PIECE_BYTES: Final = 128 << 10
# Shared, because no task waits while it is in use.
_ciphertext = memoryview(bytearray(_PIECE_BYTES))


class DedicatedStream(CallStream):
    """The stream of the connection's current RPC. Its methods wait only if the socket is full or empty."""

    def __init__(
        self, tcp: trio.SocketStream, tls: TlsStream, on_end: Callable[[DedicatedStream], None]
    ) -> None:
        """`tls` must wrap `tcp`. `on_end` is called when the stream of an RPC is closed."""
        self._socket = tcp.socket
        self._on_end = on_end
        self._session = tls.session
        self._is_kept = False  # the connection stays open when the current RPC ends
        self._is_last = False  # the accepting side ends the connection with the current RPC
        self._is_receiving = False  # a task waits for the socket
        self._progress = Progress()
        self.is_in_use = False
        self.idle_since = trio.current_time()
        self.broken = ""  # why the connection was closed; empty while it is open

    # -- for the pool

    def begin(self, *, is_last: bool = False) -> None:
        """Starts the stream of the next RPC.

        With `is_last`, the accepting side makes the peer dial again afterwards. TLS's close_notify (RFC 8446, 6.1) then
        leaves in one write with the last message, so the peer starts no further RPC on this connection.
        """
        self.is_in_use = True
        self._is_last = is_last
        self._is_kept = False

    def poll_progress(self, now: float) -> float:
        """See Progress.poll."""
        return self._progress.poll(count_tcp_bytes(self._socket), now)

    def is_quiet(self) -> bool:
        """Returns whether the idle connection is open, and the peer has neither closed it nor sent anything."""
        try:
            os.read(self._socket.fileno(), 1)
        except OSError as error:
            return isinstance(error, BlockingIOError) and not self._session.has_input()
        return False

    async def wait_for_rpc(self) -> bool:
        """Waits for the first bytes of the next RPC. Returns False if the connection is closed instead."""
        with suppress(trio.BrokenResourceError):
            if self._session.has_input():
                await trio.lowlevel.checkpoint()
            else:
                await self._receive_records(wait=True)
            return not self.broken
        return False

    def disconnect(self, reason: str) -> None:
        """Closes the connection, which breaks the stream of its RPC."""
        self.broken = self.broken or reason
        self._socket.close()

    # -- sending

    async def send_pieces(self, pieces: Sequence[Blob], *, close: bool = False) -> None:
        """See CallStream. After an error, what the peer has sent can still be received."""
        self._check_open()
        ends_connection = close and self._is_last
        is_kept = self._is_kept and not ends_connection
        self._is_kept = False  # an interrupted message ends the connection
        try:
            for number, piece in enumerate(pieces, 1):
                self._session.tls.write(piece)
                if ends_connection and number == len(pieces):
                    with suppress(ssl.SSLError):  # it would wait for the peer's close_notify
                        self._session.tls.unwrap()
                if self._session.outgoing.pending >= _PIECE_BYTES or number == len(pieces):
                    unsent = memoryview(self._session.outgoing.read())
                    while True:
                        written = self._write(unsent)
                        unsent = unsent[written:]
                        if not unsent:
                            break
                        await trio.lowlevel.wait_writable(self._socket)
        except (OSError, trio.ClosedResourceError) as error:
            raise self._lost(error) from error
        self._is_kept = is_kept
        if close:
            self._end()

    def _write(self, data: memoryview) -> int:
        """Writes what the socket takes without waiting, and returns the number of bytes."""
        try:
            return os.write(self._socket.fileno(), data)
        except BlockingIOError:
            return 0

    async def send_all(self, data: Blob) -> None:
        """See trio.abc.SendStream."""
        await trio.lowlevel.checkpoint()
        await self.send_pieces([data])

    async def wait_send_all_might_not_block(self) -> None:
        """See trio.abc.SendStream."""
        await trio.lowlevel.checkpoint()

    # -- receiving

    async def receive_some(self, max_bytes: int | None = None) -> bytes:
        """See trio.abc.ReceiveStream. It returns at most one TLS record, so a body after a message is not copied."""
        self._check_open()
        if not self._session.has_input():
            await self._receive_records(wait=True)
        while True:
            try:
                return self._session.tls.read(min(max_bytes or RECORD_BYTES, RECORD_BYTES))
            except ssl.SSLWantReadError:
                pass
            except ssl.SSLError as error:
                raise self._lost(error) from error
            await self._receive_records(wait=True)

    async def fill(self, buffers: list[memoryview], on_bytes: OnBytes) -> Blob:
        """See CallStream. It decrypts directly into the buffers, so it never receives bytes beyond them."""
        self._check_open()
        session = self._session
        missing_bytes = sum(map(len, buffers))
        while buffers:
            buffer = buffers.pop()
            while True:
                try:
                    count = session.decrypt_into(buffer)
                except ssl.SSLError as error:
                    raise self._lost(error) from error
                buffer = buffer[count:]
                missing_bytes -= count
                if not buffer:
                    break
                if session.has_ended:
                    raise self._lost("the peer has closed it")
                expected = missing_bytes - session.partial_bytes
                await self._receive_records(wait=False, expected=expected)
                on_bytes(session.incoming.pending)
        return b""

    async def _receive_records(self, *, wait: bool, expected: int = 0) -> None:
        """Passes the next bytes from the socket to TLS. The peer is certain to send `expected` more bytes.

        With `wait`, it waits for the socket before the first read, which saves a system call if nothing has arrived
        yet. Raises trio.BrokenResourceError.
        """
        try:
            count = None if wait else self._read()
            while count is None:
                await self._wait_readable(expected)
                count = self._read()
        except (OSError, trio.ClosedResourceError) as error:
            raise self._lost(error) from error
        if not count:
            raise self._lost("the peer has closed it")
        self._session.incoming.write(_ciphertext[:count])

    def _read(self) -> int | None:
        """Reads into the shared buffer. Returns the count, which is 0 at the end, or None if no bytes have come."""
        try:
            return os.readv(self._socket.fileno(), [_ciphertext])
        except BlockingIOError:
            return None

    async def _wait_readable(self, expected: int) -> None:
        """Waits until the socket is readable. Raises an error if the RPC or the connection has ended meanwhile."""
        if self.broken:
            raise trio.BrokenResourceError(self.broken)
        is_for_rpc = self.is_in_use
        self._is_receiving = True
        try:
            await wait_for_bytes(self._socket, expected)
        finally:
            self._is_receiving = False
        if is_for_rpc:
            self._check_open()  # the bytes may belong to the next RPC

    # -- closing

    def keep_connection(self) -> None:
        """See CallStream."""
        self._is_kept = True

    async def aclose(self) -> None:
        """See trio.abc.AsyncResource."""
        self._end()
        await trio.lowlevel.checkpoint()

    def close_now(self) -> bool:
        """See CallStream."""
        self._end()
        return True

    def _end(self) -> None:
        """Ends the current RPC. The connection is closed, unless `keep_connection` has been called."""
        if not self.is_in_use:
            return
        self.is_in_use = False
        self.idle_since = trio.current_time()
        if not self._is_kept:
            self.disconnect("the RPC was aborted")
        elif self._is_receiving and not self.broken:
            trio.lowlevel.notify_closing(self._socket)  # only wakes the receiving task
        self._on_end(self)

    def _check_open(self) -> None:
        """Raises Trio's error for a stream that is closed, or whose connection is broken."""
        if not self.is_in_use:
            raise trio.ClosedResourceError("the stream was closed")
        if self.broken:
            raise trio.BrokenResourceError(self.broken)

    def _lost(self, cause: object) -> trio.BrokenResourceError:
        """Returns the error for a failed connection. If this side has closed it, that reason takes precedence."""
        return trio.BrokenResourceError(self.broken or f"the connection was lost: {cause}")

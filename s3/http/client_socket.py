"""The socket of one HTTP client. tls.py has the subclass for HTTPS."""

import os
import select
from collections.abc import Sequence

import trio

from cluster.base.capacity import memory_share
from cluster.base.low_water import wait_for_bytes
from cluster.transport.tls.session import RECORD_BYTES
from s3.http.progress import ClientProgress
from s3.protocol.messages import BodyError

_PIECE_BYTES = 64 * 1024
_MAX_BUFFERS = 64  # in one system call


class ClientSocket:
    """Sends and receives the bytes of HTTP, and counts the sent ones in `progress`.

    Failures are caused by the client or the network, so all methods raise them as BodyError. A cancelled call loses no
    bytes. `expected` is the number of bytes that the client is known to send before it waits for an answer.
    """

    def __init__(self, sock: trio.socket.SocketType) -> None:
        self.socket = sock
        # The most that is read or encrypted at once. A connection keeps a few times as much, even while it is idle.
        self._piece_bytes = _PIECE_BYTES if memory_share() == 1 else RECORD_BYTES
        self.progress = ClientProgress(sock)
        self._has_yielded = False  # `receive` has just let other tasks run
        self._is_drained = True  # the last read took all that the kernel had

    async def handshake(self) -> str:
        """Prepares the connection for requests. Returns the TLS version, such as "1.3", or "" for plain HTTP."""
        return ""

    async def receive(self, expected: int = 0) -> bytes:
        """Returns up to one piece, or b"" at the end of the stream. It holds no buffer while it waits."""
        # Trio's recv() would first try a read that fails, and add a checkpoint after the one that succeeds.
        while True:
            await self._wait_for_socket(expected)
            data = self._read()
            if data is not None:
                self._has_yielded = True
                return data

    async def receive_into(self, buffer: memoryview, expected: int) -> int:
        """Receives directly into the buffer. Returns the count, or 0 at the end of the stream."""
        # The rest of a small body has usually arrived with its head, and should not wait for another turn.
        if not self._has_yielded:
            await self._wait_for_input(expected)
        self._has_yielded = False
        while (count := self._read_into(buffer)) is None:
            await self._wait_for_input(expected)
        return count

    def send_some(self, buffers: Sequence[bytes | memoryview]) -> int:
        """Accepts as many bytes as it can without waiting, and returns their count. `flush` must follow."""
        try:
            count = os.writev(self.socket.fileno(), buffers[:_MAX_BUFFERS])
        except BlockingIOError:
            return 0
        except OSError as error:
            raise connection_lost(error) from error
        self.progress.note_sent(count)
        return count

    async def flush(self) -> None:
        """Waits until the kernel has all accepted bytes. It is not a checkpoint if the kernel has them already."""

    async def wait_writable(self) -> None:
        """Waits until the kernel can take more bytes."""
        await trio.lowlevel.wait_writable(self.socket)

    def has_hung_up(self) -> bool:
        """Returns whether the client has closed or reset the connection. It reads nothing."""
        poll = select.poll()
        poll.register(self.socket, select.POLLRDHUP)
        return bool(poll.poll(0))

    def announce_end(self) -> None:
        """Tells the client that no bytes follow, if the protocol has a message for that. It never waits or fails."""

    async def _wait_for_input(self, expected: int) -> None:
        await self._wait_for_socket(expected)

    async def _wait_for_socket(self, expected: int) -> None:
        if not expected:
            await trio.lowlevel.wait_readable(self.socket)
        elif self._is_drained:
            await wait_for_bytes(self.socket, expected)
        else:
            await trio.lowlevel.checkpoint()

    def _read_into(self, buffer: memoryview) -> int | None:
        """Like `receive_into`, but returns None instead of waiting."""
        try:
            count = os.readv(self.socket.fileno(), [buffer])
        except BlockingIOError:
            count = None
        except OSError as error:
            raise connection_lost(error) from error
        self._is_drained = count != len(buffer)
        return count

    def _read(self) -> bytes | None:
        """Reads what the kernel has. Returns None if that is nothing, and b"" at the end of the stream."""
        try:
            data = os.read(self.socket.fileno(), self._piece_bytes)
        except BlockingIOError:
            data = None
        except OSError as error:
            raise connection_lost(error) from error
        self._is_drained = data is None or len(data) < self._piece_bytes
        return data


def connection_lost(error: OSError) -> BodyError:
    """Converts an error of the socket or of TLS to a BodyError."""
    return BodyError(f"the connection is lost: {error}")

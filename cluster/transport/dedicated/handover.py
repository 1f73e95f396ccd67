"""Passes dedicated connections from the process that listens to a gateway, before their TLS handshake (ADR 24).

A TLS session cannot move between processes, so the client names the kind of its connection in the ClientHello (SNI, RFC
6066). The name proves nothing: the gateway authenticates the peer, and refuses any other kind of connection.
"""

import socket
from contextlib import suppress
from typing import Final

import trio

DEDICATED_SERVER_NAME: Final = "dedicated.storectl.invalid"
_PEEKED_BYTES = 4096


async def announces_dedicated(tcp: trio.SocketStream) -> bool:
    """Waits for the first bytes of a connection, and returns whether they have the name. They stay unread."""
    with suppress(OSError):  # the handshake then fails, too
        first = await tcp.socket.recv(_PEEKED_BYTES, socket.MSG_PEEK)
        return DEDICATED_SERVER_NAME.encode() in first
    return False


class SocketHandover:
    """One end of a Unix socket pair that carries connections."""

    def __init__(self, sock: socket.socket) -> None:
        sock.setblocking(False)
        self._sock = sock

    def send(self, tcp: trio.SocketStream) -> bool:
        """Sends a copy of the descriptor, or returns False if the other process cannot take it now."""
        try:
            socket.send_fds(self._sock, [b"\0"], [tcp.socket.fileno()])
        except OSError:
            return False
        return True

    async def receive(self) -> trio.SocketStream | None:
        """Returns the next connection, or None once either end is closed."""
        with suppress(trio.ClosedResourceError, ConnectionError):
            while self._sock.fileno() >= 0:
                await trio.lowlevel.wait_readable(self._sock)
                if self._sock.fileno() < 0:
                    break
                message, fds, _, _ = socket.recv_fds(self._sock, 1, 1)
                if fds:  # the kernel drops one that exceeds this process's limit
                    return trio.SocketStream(trio.socket.socket(fileno=fds[0]))
                if not message:
                    break
        return None

    def close(self) -> None:
        """Closes this end."""
        trio.lowlevel.notify_closing(self._sock)
        self._sock.close()

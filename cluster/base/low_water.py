"""Lets the kernel collect the packets of a body, because each wake-up costs a turn of the event loop (ADR 32)."""

import socket
from contextlib import suppress

import trio

_LEAST_BYTES = 4 << 10  # fewer packets are not worth two more system calls
_MOST_BYTES = 512 << 10
# Bytes stay unread for at most this long, so that the timers which watch for progress see those of a slow sender.
_COLLECT_SECONDS = 0.1


async def wait_for_bytes(sock: trio.socket.SocketType, expected: int) -> None:
    """Waits until a TCP socket is readable, and briefly for more of the `expected` bytes (SO_RCVLOWAT in socket(7)).

    The end of a message is not delayed unless `expected` exceeds what is left of it.
    """
    if expected >= _LEAST_BYTES:
        _set_mark(sock, min(expected, _MOST_BYTES))
        try:
            with trio.move_on_after(_COLLECT_SECONDS):
                await trio.lowlevel.wait_readable(sock)
                return
        finally:
            _set_mark(sock, 1)
    if sock.fileno() < 0:
        raise trio.ClosedResourceError("the socket was closed")
    await trio.lowlevel.wait_readable(sock)


def _set_mark(sock: trio.socket.SocketType, size: int) -> None:
    """Sets the number of bytes that must have arrived before the socket counts as readable."""
    with suppress(OSError):  # another task has closed the socket
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVLOWAT, size)

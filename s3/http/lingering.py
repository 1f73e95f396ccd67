"""Closes a connection gracefully while the client may still be sending (RFC 9112, section 9.6).

After the response, the connection is half-closed and drained for a while. Closing it at once would reset it, and the
client's kernel would discard the unread response. Many clients, including Python's, read nothing until they have sent
the whole body.
"""

import socket
from contextlib import suppress

import trio

LONGEST_SECONDS = 30.0
QUIET_SECONDS = 5.0  # a client that is silent for this long has had time to read the response
MOST_BYTES = 256 * 1024 * 1024  # more than the parts into which clients split an upload

_scratch = bytearray(64 * 1024)  # shared by all connections, and never read


async def linger(
    sock: trio.socket.SocketType,
    *,
    longest: float = LONGEST_SECONDS,
    quiet: float = QUIET_SECONDS,
    most: float = MOST_BYTES,
) -> None:
    """Half-closes the socket, and discards input until the client closes it or a limit is reached.

    The limits are `longest` seconds in total, `quiet` seconds without input, and `most` bytes.
    """
    end = trio.current_time() + longest
    with trio.CancelScope() as scope, suppress(OSError):  # the client has gone already
        sock.shutdown(socket.SHUT_WR)
        while most > 0:
            scope.deadline = min(end, trio.current_time() + quiet)
            count = await sock.recv_into(_scratch)
            if not count:
                return
            most -= count

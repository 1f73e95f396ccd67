"""Ends a connection whose client still sends (RFC 9112, section 9.6).

After the answer the connection is half-closed, and read for a while. To close it at once would reset it, and the
client's system would discard the answer before the client has read it. Many clients (Python's among them) read nothing
until they have sent the whole body.
"""

import socket
from contextlib import suppress

import trio

LONGEST_SECONDS = 30.0
QUIET_SECONDS = 5.0  # a client that sends nothing for so long has had time to read the answer
MOST_BYTES = 256 * 1024 * 1024  # more than the parts into which clients split an upload

_scratch = bytearray(64 * 1024)  # shared by all connections, and never read


async def linger(
    sock: trio.socket.SocketType,
    *,
    longest: float = LONGEST_SECONDS,
    quiet: float = QUIET_SECONDS,
    most: int = MOST_BYTES,
) -> None:
    """Ends sending, then discards bytes until the client ends, falls silent, or has sent too much."""
    end = trio.current_time() + longest
    with trio.CancelScope() as scope, suppress(OSError):  # the client has gone already
        sock.shutdown(socket.SHUT_WR)
        while most > 0:
            scope.deadline = min(end, trio.current_time() + quiet)
            count = await sock.recv_into(_scratch)
            if not count:
                return
            most -= count

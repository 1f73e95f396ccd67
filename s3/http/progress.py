"""Measures how fast a client is: the bytes that it moves while the server waits for it.

The server's own time does not count.
"""

import fcntl
import math
import struct
import termios
from contextlib import suppress
from typing import Protocol

import trio


class _Socket(Protocol):
    def fileno(self) -> int: ...


class ClientProgress:
    """Counts the bytes that a client takes or sends, and the seconds that the server waits for it meanwhile."""

    def __init__(self, sock: _Socket) -> None:
        self._sock = sock
        self._moved = 0
        self._queued = 0  # bytes in the socket's queue when the measurement began
        self._waited = 0.0
        self._waits_since = math.inf

    def restart(self, waits_since: float = math.inf) -> None:
        """Starts a new measurement, for a request or for its answer. By default the server works first."""
        self._moved, self._queued, self._waited = 0, 0, 0.0
        self._waits_since = waits_since

    def wait(self) -> None:
        """Marks that the server now waits for the client."""
        self._waits_since = trio.current_time()

    def go_on(self, moved: int = 0) -> None:
        """Marks that the client has moved so many bytes, and that the server works now."""
        self._moved += moved
        self._waited += max(0.0, trio.current_time() - self._waits_since)
        self._waits_since = math.inf

    def note_sent(self, count: int) -> None:
        """Counts bytes that the socket has taken."""
        self._moved += count

    @property
    def has_unsent(self) -> bool:
        """Whether the socket still holds bytes that the client has not taken."""
        return _queued_bytes(self._sock) > 0

    def is_too_slow(self, seconds: float, least: int) -> bool:
        """Decides whether the client has moved less than `least` bytes in `seconds`.

        After that time a new measurement starts.
        """
        now = trio.current_time()
        if self._waited + max(0.0, now - self._waits_since) <= seconds:
            return False
        # The queue may hold megabytes, and takes more only after a third of it has left. So the bytes that left it are
        # counted.
        queued = _queued_bytes(self._sock)
        moved = self._moved + self._queued - queued
        self._moved, self._queued, self._waited = 0, queued, 0.0
        self._waits_since = max(self._waits_since, now)
        return moved < least


def _queued_bytes(sock: _Socket) -> int:
    """Returns the bytes that the client has not acknowledged; 0 if the system cannot tell."""
    with suppress(OSError):
        answer = fcntl.ioctl(sock.fileno(), termios.TIOCOUTQ, bytes(4))
        return int(struct.unpack("i", answer)[0])
    return 0

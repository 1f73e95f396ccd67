"""Measures a client's transfer rate, counting only the time for which the server waits for the client."""

import fcntl
import math
import struct
import termios
from contextlib import suppress
from typing import Protocol

import trio

from cluster.base.request_waits import note_wait

_SIOCOUTQNSD = 0x894B  # <linux/sockios.h>


class _Socket(Protocol):
    def fileno(self) -> int: ...


class ClientProgress:
    """The bytes that a client has transferred, and the seconds that the server has spent waiting for it."""

    def __init__(self, sock: _Socket) -> None:
        self._sock = sock
        self._moved = 0
        self._queued = 0  # bytes in the socket's queue when the measurement began
        self._waited = 0.0
        self._waits_since = math.inf  # the checks move it forward
        self._wait_begun = math.inf

    def restart(self, waits_since: float = math.inf) -> None:
        """Starts a new measurement for a request or a response. By default the server is not waiting yet."""
        self._moved = 0
        self._queued = 0
        self._waited = 0.0
        self._waits_since = waits_since
        self._wait_begun = waits_since

    def wait(self) -> None:
        """Records that the server has begun to wait for the client."""
        self._wait_begun = trio.current_time()
        self._waits_since = self._wait_begun

    def stop_waiting(self, moved: int = 0) -> None:
        """Records that the server has stopped waiting, and that the client has transferred `moved` bytes."""
        self._moved += moved
        if self._waits_since < math.inf:
            now = trio.current_time()
            self._waited += max(0.0, now - self._waits_since)
            self._waits_since = math.inf
            note_wait("client", max(0.0, now - self._wait_begun))

    def excuse(self, seconds: float, now: float) -> None:
        """Deducts time in which the server was late, and would not have noticed the client's bytes."""
        self._waited = max(0.0, self._waited + max(0.0, now - self._waits_since) - seconds)
        self._waits_since = max(self._waits_since, now)

    def note_sent(self, count: int) -> None:
        """Counts bytes that the socket has taken."""
        self._moved += count

    @property
    def has_unsent(self) -> bool:
        """Whether the socket still holds bytes that it could not send yet."""
        return _count_queued(self._sock, _SIOCOUTQNSD) > 0

    @property
    def has_unread(self) -> bool:
        """Whether the socket holds bytes of the client that the server has not read."""
        return _count_queued(self._sock, termios.FIONREAD) > 0

    def is_too_slow(self, seconds: float, least: int) -> bool:
        """Returns whether the client has transferred fewer than `least` bytes in `seconds` of waiting.

        A new measurement starts each time that period has elapsed.
        """
        now = trio.current_time()
        if self._waited + max(0.0, now - self._waits_since) <= seconds:
            return False
        # The send queue may hold megabytes, and accepts more only after a third of it has drained. So progress is
        # measured by the bytes that have left the queue.
        queued = _count_queued(self._sock, termios.TIOCOUTQ)
        moved = self._moved + self._queued - queued
        self._moved = 0
        self._queued = queued
        self._waited = 0.0
        self._waits_since = max(self._waits_since, now)
        return moved < least


def _count_queued(sock: _Socket, request: int) -> int:
    """Returns the number of bytes that an ioctl of tcp(7) reports, or 0 if the kernel does not support it."""
    with suppress(OSError):
        answer = fcntl.ioctl(sock.fileno(), request, bytes(4))
        return int(struct.unpack("i", answer)[0])
    return 0

"""Decides from the byte counters of a connection whether the process at its other end is at work (ADR 104).

The counters are read only while a peer is late, so they cost a transfer nothing. Those of TCP are the kernel's, and
include the bytes that this process has been too busy to read.
"""

import math
import socket
import struct
import sys
from contextlib import suppress
from typing import NamedTuple

import trio

# Of Linux's struct tcp_info: tcpi_state, tcpi_unacked, tcpi_bytes_acked, tcpi_bytes_received and tcpi_notsent_bytes.
_TCP_INFO = struct.Struct("=B23xI92xQQ8xI")
_ESTABLISHED = 1


class ByteCounts(NamedTuple):
    """The state of a connection at one moment."""

    received: int = 0
    acknowledged: int = 0  # by the peer
    is_in_flight: bool = False  # sent bytes have yet to be acknowledged
    is_backlogged: bool = False  # bytes wait for the link, or for the peer's process


def shows_life(before: ByteCounts, after: ByteCounts) -> bool:
    """Returns whether the peer has sent or taken bytes between two moments.

    Received bytes do not count while ours go unacknowledged, as in a one-way partition. Acknowledged bytes count only
    if they had to wait, because the kernel of a stopped process takes bytes at once until its buffer is full.
    """
    has_sent = after.received > before.received
    if after.acknowledged > before.acknowledged:
        return has_sent or before.is_backlogged
    return has_sent and not after.is_in_flight


class Progress:
    """The signs of life on one connection."""

    def __init__(self) -> None:
        self._counts = ByteCounts()
        self._polled_at = self._alive_at = -math.inf

    def poll(self, counts: ByteCounts, now: float) -> float:
        """Takes the current counters, and returns a time after which the peer was alive, or minus infinity.

        If the counters show life since the previous poll, that is the time of the previous poll.
        """
        if shows_life(self._counts, counts):
            self._alive_at = self._polled_at
        self._counts = counts
        self._polled_at = now
        return self._alive_at


def count_tcp_bytes(sock: trio.socket.SocketType) -> ByteCounts:
    """Returns the kernel's counters, or zeros if it has none or either side has closed the connection."""
    with suppress(OSError, struct.error):
        if sys.platform == "linux":
            info = sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _TCP_INFO.size)
            state, in_flight, acknowledged, received, unsent = _TCP_INFO.unpack(info)
            if state == _ESTABLISHED:  # a FIN would count as a byte
                return ByteCounts(received, acknowledged, in_flight > 0, unsent > 0)
    return ByteCounts()

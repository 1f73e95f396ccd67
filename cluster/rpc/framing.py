"""Separates the messages of one RPC from each other and from their bodies. Performs no I/O (docs/formats/rpc.md).

    message   version(1) ‖ length(4, big-endian) ‖ payload

A message may announce a body, whose bytes follow it without any framing. Flow control and cancellation are left to the
stream, which gives its writer new credit only when its reader has taken the bytes.
"""

import struct
from typing import Final

from cluster.transport.base import Blob, fill_buffers

_VERSION: Final = 1
MAX_MESSAGE: Final = 16 << 20
_HEADER = struct.Struct(">BI")


class FramingError(Exception):
    """The peer sent an invalid frame. The stream cannot be used any more."""


def frame_message(payload: bytes) -> bytes:
    """Returns a message of at most MAX_MESSAGE bytes with its header."""
    assert len(payload) <= MAX_MESSAGE
    return _HEADER.pack(_VERSION, len(payload)) + payload


class FrameReader:
    """The decoder of one direction of an RPC. Its caller knows whether a message or a body comes next."""

    def __init__(self) -> None:
        self._unread = memoryview(b"")
        self._partial = bytearray()  # the start of a message that has not arrived completely

    def feed(self, data_untrusted: Blob) -> None:
        """Adds received bytes without copying them. All earlier bytes must have been taken."""
        assert not self._unread
        self._unread = memoryview(data_untrusted)

    def take_message(self) -> bytes | None:
        """Returns the next message, or None if more bytes must be fed. Raises FramingError."""
        unread = self._unread
        if not self._partial and len(unread) >= _HEADER.size:
            end = _message_end(unread)
            if end <= len(unread):
                self._unread = unread[end:]
                return bytes(unread[_HEADER.size : end])
        if not self._collect(_HEADER.size):
            return None
        if not self._collect(_message_end(self._partial)):
            return None
        message = self._partial
        self._partial = bytearray()
        return bytes(memoryview(message)[_HEADER.size :])

    def _collect(self, size: int) -> bool:
        """Extends the partial message to `size` bytes, and returns whether there were enough."""
        count = max(0, size - len(self._partial))
        self._partial += self._unread[:count]
        self._unread = self._unread[count:]
        return len(self._partial) >= size

    def take_body(self, buffers: list[memoryview]) -> bool:
        """Moves fed bytes into `buffers` as `fill_buffers` does. Returns whether all are full."""
        self._unread = fill_buffers(buffers, self._unread)
        return not buffers

    @property
    def is_empty(self) -> bool:
        """Whether all fed bytes have been taken."""
        return not self._unread and not self._partial


def _message_end(data: Blob) -> int:
    """Checks a header before its payload has arrived, and returns the size of both."""
    version, length = _HEADER.unpack_from(data)
    if version != _VERSION:
        raise FramingError(f"the peer uses version {version}, and this node uses {_VERSION}")
    if length > MAX_MESSAGE:
        raise FramingError(f"a message of {length} bytes")
    return _HEADER.size + int(length)

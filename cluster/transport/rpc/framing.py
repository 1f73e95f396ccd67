"""Encodes the frames of one call: messages, body bytes under credit, end, cancel. Pure (docs/formats/rpc.md).

    frame   version(1) ‖ kind(1) ‖ zero(2) ‖ length(4, big-endian) ‖ payload

Body bytes flow only against credit that the receiver has granted, because a transport's own window is refilled when its
library has read, not when a slow drive has written. Messages need no credit: they are few, and their size is capped.
"""

import enum
import struct
from typing import Final

import msgspec

_VERSION: Final = 1
FRAME_HEADER_BYTES: Final = 8
MAX_MESSAGE: Final = 16 << 20
MAX_DATA: Final = 256 << 10
INITIAL_CREDIT: Final = 1 << 20  # 10 Gbit/s over 0.8 ms
MAX_CREDIT: Final = 16 << 20
_HEADER = struct.Struct(">BBHI")
_CREDIT = struct.Struct(">I")


class FramingError(Exception):
    """The peer sent an invalid frame. The stream cannot be used any more."""


class _Kind(enum.IntEnum):
    """The kind of a frame."""

    MESSAGE = 1
    DATA = 2
    CREDIT = 3  # payload: how many more body bytes the receiver takes
    END = 4  # neither messages nor body bytes will follow
    CANCEL = 5  # payload: why, UTF-8. The sender has given the call up


_MAX_PAYLOAD = {
    _Kind.MESSAGE: MAX_MESSAGE,
    _Kind.DATA: MAX_DATA,
    _Kind.CREDIT: _CREDIT.size,
    _Kind.END: 0,
    _Kind.CANCEL: 256,
}


class Message(msgspec.Struct, frozen=True):
    """A complete message."""

    payload: bytes


class Data(msgspec.Struct, frozen=True):
    """Body bytes, cut anywhere. Grant as many bytes once they are processed."""

    payload: bytes | memoryview


class CreditGranted(msgspec.Struct, frozen=True):
    """The peer takes more body bytes."""


class Ended(msgspec.Struct, frozen=True):
    """The peer sends nothing more, except perhaps a cancel."""


class Cancelled(msgspec.Struct, frozen=True):
    """The peer cancelled the call."""

    reason: str


Event = Message | Data | CreditGranted | Ended | Cancelled


class Framing:
    """One side of one call. The sending methods return bytes for the stream; `receive` takes the bytes that came."""

    def __init__(self) -> None:
        self.credit = INITIAL_CREDIT  # body bytes that we may send
        self.granted = INITIAL_CREDIT  # body bytes that the peer may send
        self._buffer = bytearray()  # of the frame that comes, unless it has body bytes
        self._kind: _Kind | None = None  # of that frame; None: its header is incomplete
        self._wanted = (
            FRAME_HEADER_BYTES  # bytes of it that must have come before anything can be done
        )
        self._body = 0  # bytes that are still to come of a frame with body bytes
        self._has_ended = False
        self._peer_has_ended = False
        self._is_cancelled = False  # by this side

    # -- sending

    def message(self, payload: bytes) -> bytes:
        """Returns the frame header of a message. The payload follows it."""
        assert len(payload) <= MAX_MESSAGE
        return self._frame(_Kind.MESSAGE, len(payload))

    def data(self, length: int) -> bytes:
        """Returns the frame header of `length` body bytes, 0 < length <= min(credit, MAX_DATA). The bytes follow it."""
        assert 0 < length <= min(self.credit, MAX_DATA)
        self.credit -= length
        return self._frame(_Kind.DATA, length)

    def grant(self, count: int) -> bytes:
        """Allows the peer to send `count` more body bytes, 0 < count."""
        assert 0 < count <= MAX_CREDIT - self.granted
        self.granted += count
        assert not self._is_cancelled
        return _HEADER.pack(_VERSION, _Kind.CREDIT, 0, _CREDIT.size) + _CREDIT.pack(count)

    def end(self) -> bytes:
        """Ends this side: nothing follows."""
        frame = self._frame(_Kind.END, 0)
        self._has_ended = True
        return frame

    def cancel(self, reason: str) -> bytes:
        """Cancels the call, also after the end."""
        assert not self._is_cancelled
        self._is_cancelled = True
        payload = reason.encode()[: _MAX_PAYLOAD[_Kind.CANCEL]]
        return _HEADER.pack(_VERSION, _Kind.CANCEL, 0, len(payload)) + payload

    def _frame(self, kind: _Kind, length: int) -> bytes:
        assert not self._has_ended
        assert not self._is_cancelled
        return _HEADER.pack(_VERSION, kind, 0, length)

    # -- receiving

    def receive(self, data_untrusted: bytes | bytearray | memoryview) -> list[Event]:
        """Decodes the bytes that have arrived into events, in order. Raises FramingError.

        Body bytes are handed on as they come, without a copy.
        """
        events: list[Event] = []
        data = memoryview(data_untrusted)
        while not (self._body or self._buffer or self._kind is not None):
            # Whole messages, which are nearly all that comes, need no buffer.
            message = self._take_message(data)
            if message is None:
                break
            events.append(message)
            data = data[FRAME_HEADER_BYTES + len(message.payload) :]
        while data:
            if self._body:
                piece = data[: self._body]
                self._body -= len(piece)
                self.granted -= len(piece)
                events.append(Data(piece))
            else:
                piece = data[: self._wanted - len(self._buffer)]
                self._buffer += piece
                if len(self._buffer) == self._wanted:
                    events += self._advance()
            data = data[len(piece) :]
        return events

    def _take_message(self, data: memoryview) -> Message | None:
        """Takes a message that has arrived as a whole; None: something else comes first."""
        if len(data) < FRAME_HEADER_BYTES or self._peer_has_ended:
            return None
        version, kind, zero, length = _HEADER.unpack_from(data)
        end = FRAME_HEADER_BYTES + length
        if (version, kind, zero) != (_VERSION, _Kind.MESSAGE, 0) or not length <= MAX_MESSAGE:
            return None
        return Message(bytes(data[FRAME_HEADER_BYTES:end])) if len(data) >= end else None

    def _advance(self) -> list[Event]:
        """Goes on after the header of a frame has come, or all of it."""
        if self._kind is None:
            kind, length = self._check_header()
            if kind is _Kind.DATA:
                self._body = length
                self._buffer.clear()
                return []
            self._kind, self._wanted = kind, FRAME_HEADER_BYTES + length
            if length:
                return []
        kind, payload = self._kind, bytes(self._buffer[FRAME_HEADER_BYTES:])
        self._kind, self._wanted = None, FRAME_HEADER_BYTES
        self._buffer.clear()
        return [self._take(kind, payload)]

    def _check_header(self) -> tuple[_Kind, int]:
        version, number, zero, length = _HEADER.unpack(self._buffer)
        if version != _VERSION:
            raise FramingError(f"version {version}; we speak {_VERSION}")
        if zero != 0 or number not in _MAX_PAYLOAD:
            raise FramingError(f"an unknown frame of kind {number}")
        kind = _Kind(number)
        if length > _MAX_PAYLOAD[kind]:
            raise FramingError(f"a {kind.name} of {length} bytes")
        # Judged by the header, before the payload is waited for.
        if kind is _Kind.DATA and not 0 < length <= self.granted:
            raise FramingError(f"{length} body bytes against a credit of {self.granted}")
        if self._peer_has_ended and kind in {_Kind.MESSAGE, _Kind.DATA, _Kind.END}:
            raise FramingError(f"a {kind.name} after the end")
        return kind, length

    def _take(self, kind: _Kind, payload: bytes) -> Event:
        match kind:
            case _Kind.MESSAGE:
                return Message(payload)
            case _Kind.CREDIT:
                return self._take_credit(payload)
            case _Kind.END:
                self._peer_has_ended = True
                return Ended()
            case _:
                return Cancelled(payload.decode(errors="replace"))

    def _take_credit(self, payload: bytes) -> Event:
        if len(payload) != _CREDIT.size:
            raise FramingError("a credit without a number")
        (count,) = _CREDIT.unpack(payload)
        if not 0 < count <= MAX_CREDIT - self.credit:
            raise FramingError(f"a credit of {count} on top of {self.credit}")
        self.credit += count
        return CreditGranted()

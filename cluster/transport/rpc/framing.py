"""The sans-I/O framing of one RPC: messages, flow-controlled body bytes, end and cancellation.

    frame   version(1) ‖ kind(1) ‖ zero(2) ‖ length(4, big-endian) ‖ payload

Body bytes need credit from the receiver. The transport's own window cannot provide this backpressure, because it
reopens when the bytes have been read, not when a slow drive has written them. Messages need no credit, since they are
few and their size is limited. See docs/formats/rpc.md.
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
    CREDIT = 3  # payload: the number of additional body bytes that the receiver accepts
    END = 4  # neither messages nor body bytes will follow
    CANCEL = 5  # the sender has aborted the RPC; payload: the reason, UTF-8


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
    """A fragment of a body. Grant its length as credit once it has been processed."""

    payload: bytes | memoryview


class CreditGranted(msgspec.Struct, frozen=True):
    """The peer accepts more body bytes."""


class Ended(msgspec.Struct, frozen=True):
    """The peer has finished sending, but may still cancel."""


class Cancelled(msgspec.Struct, frozen=True):
    """The peer cancelled the RPC."""

    reason: str


Event = Message | Data | CreditGranted | Ended | Cancelled


class Framing:
    """One side of an RPC. The sending methods return bytes to write to the stream, and `receive` decodes input."""

    def __init__(self) -> None:
        self.credit = INITIAL_CREDIT  # body bytes that we may send
        self.granted = INITIAL_CREDIT  # body bytes that the peer may send
        self._buffer = bytearray()  # the incomplete frame, without the payload if it is DATA
        self._kind: _Kind | None = None  # of that frame; None until its header is complete
        self._wanted = FRAME_HEADER_BYTES  # the buffer length that the parser needs to advance
        self._body = 0  # remaining payload bytes of the current DATA frame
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
        """Returns a CREDIT frame that allows the peer to send `count` more body bytes, 0 < count."""
        assert 0 < count <= MAX_CREDIT - self.granted
        self.granted += count
        assert not self._is_cancelled
        return _HEADER.pack(_VERSION, _Kind.CREDIT, 0, _CREDIT.size) + _CREDIT.pack(count)

    def end(self) -> bytes:
        """Returns an END frame, after which this side may send no message or body bytes."""
        frame = self._frame(_Kind.END, 0)
        self._has_ended = True
        return frame

    def cancel(self, reason: str) -> bytes:
        """Returns a CANCEL frame. It may be sent after END."""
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
        """Decodes received bytes into events. Raises FramingError.

        Body bytes are returned as they arrive, without buffering or copying.
        """
        events: list[Event] = []
        data = memoryview(data_untrusted)
        while not (self._body or self._buffer or self._kind is not None):
            # Fast path: nearly all input consists of complete messages, which need no buffering.
            message = self._decode_message(data)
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

    def _decode_message(self, data: memoryview) -> Message | None:
        """Returns the message at the start of `data`, or None if `data` does not start with a complete message."""
        if len(data) < FRAME_HEADER_BYTES or self._peer_has_ended:
            return None
        version, kind, zero, length = _HEADER.unpack_from(data)
        end = FRAME_HEADER_BYTES + length
        if (version, kind, zero) != (_VERSION, _Kind.MESSAGE, 0) or not length <= MAX_MESSAGE:
            return None
        return Message(bytes(data[FRAME_HEADER_BYTES:end])) if len(data) >= end else None

    def _advance(self) -> list[Event]:
        """Advances the parser once the buffer holds a complete header or a complete frame."""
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
        return [self._decode_frame(kind, payload)]

    def _check_header(self) -> tuple[_Kind, int]:
        version, number, zero, length = _HEADER.unpack(self._buffer)
        if version != _VERSION:
            raise FramingError(f"unsupported frame version {version}; expected {_VERSION}")
        if zero != 0 or number not in _MAX_PAYLOAD:
            raise FramingError(f"an unknown frame of kind {number}")
        kind = _Kind(number)
        if length > _MAX_PAYLOAD[kind]:
            raise FramingError(f"a {kind.name} of {length} bytes is too long")
        # These checks need only the header, so they do not wait for the payload.
        if kind is _Kind.DATA and not 0 < length <= self.granted:
            raise FramingError(f"{length} body bytes against a credit of {self.granted}")
        if self._peer_has_ended and kind in {_Kind.MESSAGE, _Kind.DATA, _Kind.END}:
            raise FramingError(f"a {kind.name} after the end")
        return kind, length

    def _decode_frame(self, kind: _Kind, payload: bytes) -> Event:
        match kind:
            case _Kind.MESSAGE:
                return Message(payload)
            case _Kind.CREDIT:
                return self._add_credit(payload)
            case _Kind.END:
                self._peer_has_ended = True
                return Ended()
            case _:
                return Cancelled(payload.decode(errors="replace"))

    def _add_credit(self, payload: bytes) -> Event:
        if len(payload) != _CREDIT.size:
            raise FramingError("a credit without a number")
        (count,) = _CREDIT.unpack(payload)
        if not 0 < count <= MAX_CREDIT - self.credit:
            raise FramingError(f"a credit of {count} on top of {self.credit}")
        self.credit += count
        return CreditGranted()

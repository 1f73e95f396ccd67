"""Carries many streams over one, with credit for each and for all together. Pure (docs/formats/transport.md).

    frame   kind(1) ‖ length(3, big-endian) ‖ stream(4, big-endian) ‖ payload

Streams that the dialling side opens have odd numbers, the others even ones. A reader that stops costs its writer one
window, and holds up no other stream before all unread bytes together fill the window of the connection.
"""

import enum
import struct
from collections.abc import Iterator
from typing import Final, NamedTuple

import attrs

MUX_HEADER_BYTES: Final = 8
STREAM_WINDOW: Final = 1 << 20
MAX_PAYLOAD: Final = STREAM_WINDOW  # what a stream sends at once is one frame
LINK_WINDOW: Final = 32 << 20
MAX_STREAMS: Final = 1024  # open at once, of each side
_LINK = 0  # the stream's number in frames that concern the whole connection
_HEADER = struct.Struct(">II")
_CREDIT = struct.Struct(">I")


class MuxError(Exception):
    """The peer broke the protocol. The connection cannot be used any more."""


class Kind(enum.IntEnum):
    """The kind of a frame."""

    OPEN = 1
    DATA = 2
    END = 3  # the sender sends nothing more
    CLOSE = 4  # nor does it read
    RESET = 5  # the stream is given up
    CREDIT = 6  # payload: how many more bytes the receiver takes
    PING = 7
    PONG = 8


_KINDS = {kind.value: kind for kind in Kind}


class Frame(NamedTuple):
    """A frame as the connection's driver gets it."""

    kind: Kind
    stream: int
    payload: bytes | memoryview


@attrs.define
class _Flow:
    """The credit of one stream, or of all together."""

    credit: int  # bytes that we may send
    granted: int  # bytes that the peer may send
    unreported: int = 0  # bytes that were read, of which the peer has not heard
    has_peer_ended: bool = False


class Mux:
    """One side of the connection. The driver takes queued frames by `take`, and gives `receive` the bytes that came."""

    def __init__(self, *, dialled: bool, max_streams: int = MAX_STREAMS) -> None:
        """`dialled` says that this side has opened the connection. Both sides need the same `max_streams`."""
        self._max_streams = max_streams
        self.queued = 0  # bytes
        self._queue: list[bytes | memoryview] = []
        self._next = 1 if dialled else 2
        self._highest = 0  # stream that the peer has opened
        self._flows: dict[int, _Flow] = {}
        self._link = _Flow(LINK_WINDOW, LINK_WINDOW)
        self._ours = self._theirs = 0  # streams that are open
        self._rest = b""  # an incomplete frame without body bytes
        self._body, self._body_of = 0, 0  # bytes that are still to come of a DATA, and its stream

    # -- sending

    def take(self) -> bytes:
        """Returns all queued frames, and empties the queue."""
        frames = b"".join(self._queue)
        self._queue.clear()
        self.queued = 0
        return frames

    @property
    def may_open(self) -> bool:
        """Whether the peer accepts one more stream."""
        return self._ours < self._max_streams and not self._next >> 32

    def open(self) -> int:
        """Opens a stream, and returns its number."""
        assert self.may_open
        number, self._next = self._next, self._next + 2
        self._ours += 1
        self._flows[number] = _Flow(STREAM_WINDOW, STREAM_WINDOW)
        self._put(Kind.OPEN, number)
        return number

    def credit(self, stream: int) -> int:
        """How many bytes the stream may send now."""
        flow = self._flows.get(stream)
        return 0 if flow is None else min(flow.credit, self._link.credit)

    def data(self, stream: int, data: memoryview) -> None:
        """Sends body bytes, at most `credit`. They must not change before `take`."""
        assert len(data) <= self.credit(stream)
        self._flows[stream].credit -= len(data)
        self._link.credit -= len(data)
        if data:
            self._put(Kind.DATA, stream, data)

    def end(self, stream: int) -> None:
        """Ends the sending side of the stream."""
        if stream in self._flows:
            self._put(Kind.END, stream)

    def close(self, stream: int, *, kind: Kind = Kind.CLOSE) -> None:
        """Forgets the stream, and sends CLOSE or RESET unless the peer has closed it already."""
        if self._forget(stream):
            self._put(kind, stream)

    def consumed(self, stream: int, count: int) -> None:
        """Counts bytes that were read. The peer gets new credit in larger steps."""
        self._return_credit(self._link, _LINK, count, LINK_WINDOW)
        flow = self._flows.get(stream)
        if flow is not None and not flow.has_peer_ended:
            self._return_credit(flow, stream, count, STREAM_WINDOW)

    def ping(self) -> None:
        """Asks for a PONG."""
        self._put(Kind.PING, _LINK)

    def _return_credit(self, flow: _Flow, stream: int, count: int, window: int) -> None:
        flow.unreported += count
        if flow.unreported >= window // 4:
            flow.granted += flow.unreported
            self._put(Kind.CREDIT, stream, _CREDIT.pack(flow.unreported))
            flow.unreported = 0

    def _put(self, kind: Kind, stream: int, payload: bytes | memoryview = b"") -> None:
        self._queue.append(_HEADER.pack(kind << 24 | len(payload), stream))
        if payload:
            self._queue.append(payload)
        self.queued += MUX_HEADER_BYTES + len(payload)

    def _forget(self, stream: int) -> bool:
        if self._flows.pop(stream, None) is None:
            return False
        if self._is_ours(stream):
            self._ours -= 1
        else:
            self._theirs -= 1
        return True

    def _is_ours(self, stream: int) -> bool:
        return stream & 1 == self._next & 1

    # -- receiving

    def receive(self, data_untrusted: bytes) -> Iterator[Frame]:
        """Decodes the bytes that have arrived into frames, in order. Raises MuxError.

        The bytes of a DATA are handed on as they come, in as many frames.
        """
        data, at = self._rest + data_untrusted, 0
        view, size = memoryview(data), len(data)
        while at < size:
            if self._body:
                kind, stream, end = Kind.DATA, self._body_of, min(size, at + self._body)
                self._body -= end - at
            elif size - at < MUX_HEADER_BYTES:
                break
            else:
                word, stream = _HEADER.unpack_from(data, at)
                kind, length = _check_header(word, stream)
                at += MUX_HEADER_BYTES
                if kind is Kind.DATA:
                    self._body, self._body_of = length, stream
                    continue
                end = at + length
                if end > size:
                    at -= MUX_HEADER_BYTES
                    break
            # A view keeps all of `data` in memory.
            payload = view[at:end] if end - at > size // 2 else data[at:end]
            at = end
            if self._take(kind, stream, payload):
                yield Frame(kind, stream, payload)
        self._rest = data[at:]

    def _take(self, kind: Kind, stream: int, payload: bytes | memoryview) -> bool:
        """Accounts for a frame. False: it crossed our CLOSE on its way, and can be ignored."""
        if kind is Kind.DATA:
            self._link.granted -= len(payload)
            if self._link.granted < 0:
                raise MuxError("more bytes than the connection was granted")
        if stream == _LINK:
            if kind is Kind.CREDIT:
                _take_credit(self._link, payload, LINK_WINDOW)
            elif kind is Kind.PING:
                self._put(Kind.PONG, _LINK)
            return True
        if kind is Kind.OPEN:
            self._accept(stream)
            return True
        flow = self._flows.get(stream)
        if flow is None:
            if stream >= self._next if self._is_ours(stream) else stream > self._highest:
                raise MuxError(f"stream {stream} was never opened")
            self._return_credit(
                self._link, _LINK, len(payload) if kind is Kind.DATA else 0, LINK_WINDOW
            )
            return False
        self._take_of_stream(kind, stream, flow, payload)
        return True

    def _take_of_stream(
        self, kind: Kind, stream: int, flow: _Flow, payload: bytes | memoryview
    ) -> None:
        if kind is Kind.DATA:
            flow.granted -= len(payload)
            if flow.granted < 0 or flow.has_peer_ended:
                raise MuxError("more bytes than the stream was granted")
        elif kind is Kind.CREDIT:
            _take_credit(flow, payload, STREAM_WINDOW)
        elif kind is Kind.END:
            flow.has_peer_ended = True
        else:
            self._forget(stream)

    def _accept(self, stream: int) -> None:
        if self._is_ours(stream) or stream <= self._highest:
            raise MuxError(f"stream {stream} is not the peer's to open")
        if self._theirs >= self._max_streams:
            raise MuxError(f"more than {self._max_streams} streams at once")
        self._theirs += 1
        self._highest = stream
        self._flows[stream] = _Flow(STREAM_WINDOW, STREAM_WINDOW)


def _check_header(word: int, stream: int) -> tuple[Kind, int]:
    """Checks a frame's header before its payload has arrived."""
    kind, length = _KINDS.get(word >> 24), word & 0xFFFFFF
    if kind is None:
        raise MuxError(f"an unknown frame of kind {word >> 24}")
    if kind is Kind.DATA:
        is_fit = 0 < length <= MAX_PAYLOAD
    else:
        is_fit = length == (_CREDIT.size if kind is Kind.CREDIT else 0)
    if not is_fit:
        raise MuxError(f"a {kind.name} of {length} bytes")
    is_of_link = kind in {Kind.PING, Kind.PONG} or (kind is Kind.CREDIT and stream == _LINK)
    if is_of_link is not (stream == _LINK):
        raise MuxError(f"a {kind.name} of stream {stream}")
    return kind, length


def _take_credit(flow: _Flow, payload: bytes | memoryview, window: int) -> None:
    (count,) = _CREDIT.unpack(payload)
    flow.credit += count
    if flow.credit > window:
        raise MuxError(f"a credit of {count} bytes beyond the window")

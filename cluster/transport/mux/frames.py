"""The sans-I/O core of the multiplexer, with credit-based flow control per stream and per connection.

    frame   kind(1) ‖ length(3, big-endian) ‖ stream(4, big-endian) ‖ payload

The client opens odd-numbered streams, and the server even-numbered ones. A stalled reader buffers at most one stream
window, and blocks no other stream until the unread bytes of all streams fill the connection window. See
docs/formats/transport.md.
"""

import enum
import struct
from collections.abc import Iterable, Iterator
from typing import Final, NamedTuple

import attrs

MUX_HEADER_BYTES: Final = 8
STREAM_WINDOW: Final = 1 << 20  # for bytes from the side that opened the stream
# The window for the other direction holds two shards of a chunk, so that reading them takes one round trip.
REPLY_WINDOW: Final = 3 << 20
MAX_PAYLOAD: Final = STREAM_WINDOW  # so that one write of a stream is one frame
LINK_WINDOW: Final = 32 << 20
MAX_STREAMS: Final = 1024  # concurrent streams that each side may open
_NUMBERS = 1 << 32  # stream numbers wrap around, within days on a busy connection
_HALF = _NUMBERS // 2
_LINK = 0  # the stream number of connection-level frames
_HEADER = struct.Struct(">II")
_CREDIT = struct.Struct(">I")


class MuxError(Exception):
    """The peer violated the protocol. The connection is unusable."""


class Kind(enum.IntEnum):
    """The kind of a frame."""

    OPEN = 1
    DATA = 2
    END = 3  # half-close: the sender will send no more
    CLOSE = 4  # the sender will neither send nor read any more
    RESET = 5  # the stream is aborted
    CREDIT = 6  # payload: the number of additional bytes that the receiver accepts
    PING = 7
    PONG = 8


_KINDS = {kind.value: kind for kind in Kind}


class Frame(NamedTuple):
    """A decoded frame."""

    kind: Kind
    stream: int
    payload: bytes | memoryview


@attrs.define
class _Flow:
    """The flow-control state of one stream or of the connection."""

    credit: int  # bytes that we may send
    granted: int  # bytes that the peer may send
    unreported: int = 0  # bytes that were read but not yet returned as credit
    has_peer_ended: bool = False


class _Numbering:
    """The stream numbers of one side, which ascend and wrap around.

    A number is reused only if its stream ended before the previous half of the numbers began. That is 2^30 streams ago,
    so no frame of the old stream is still in flight.
    """

    def __init__(self, first: int) -> None:
        self.next = first
        self._skipped: frozenset[int] = frozenset()  # were open when the previous half began
        self._lingering: frozenset[int] = frozenset()  # were open when this half began

    def take(self, open_streams: Iterable[int]) -> int:
        """Returns the number for a new stream. `open_streams` are the numbers that are in use now."""
        while True:
            number = self.next
            self.next = (self.next + 2) % _NUMBERS
            if number % _HALF < 2:  # this is the first number of a half
                self._skipped = self._lingering
                self._lingering = frozenset(open_streams)
            if number != _LINK and number not in self._skipped:
                return number


class Mux:
    """One endpoint of a multiplexed connection. The driver sends what `take` returns, and passes input to `receive`."""

    def __init__(self, *, dialled: bool, max_streams: int = MAX_STREAMS) -> None:
        """`dialled` is true on the side that opened the connection. Both sides must use the same `max_streams`."""
        self._max_streams = max_streams
        self.queued = 0  # bytes
        self._queue: list[bytes | memoryview] = []
        self._parity = int(dialled)  # of the numbers of our streams
        self._numbering = _Numbering(1 if dialled else 2)
        self._highest = [0, 0]  # the highest even and odd numbers that were ever opened
        self._latest = 0  # the number of the last stream that the peer has opened
        self._flows: dict[int, _Flow] = {}
        self._link = _Flow(LINK_WINDOW, LINK_WINDOW)
        # The numbers of open streams, by the side that opened them.
        self._our_streams = 0
        self._their_streams = 0
        self._partial = b""  # an incomplete header or control frame
        # The remaining length and the stream of a DATA frame that has arrived in part.
        self._data_left = 0
        self._data_stream = 0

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
        return self.free_streams > 0

    @property
    def free_streams(self) -> int:
        """How many more streams the peer accepts."""
        return self._max_streams - self._our_streams

    def open(self) -> int:
        """Opens a stream, and returns its number."""
        assert self.may_open
        number = self._numbering.take(self._flows)
        self._highest[self._parity] = max(self._highest[self._parity], number)
        self._our_streams += 1
        self._flows[number] = _Flow(STREAM_WINDOW, REPLY_WINDOW)
        self._enqueue(Kind.OPEN, number)
        return number

    def credit(self, stream: int) -> int:
        """Returns the number of bytes that the stream may send now."""
        flow = self._flows.get(stream)
        return 0 if flow is None else min(flow.credit, self._link.credit)

    def data(self, stream: int, data: memoryview) -> None:
        """Queues at most `credit` bytes without copying them. They must not change until `take` is called."""
        assert len(data) <= self.credit(stream)
        self._flows[stream].credit -= len(data)
        self._link.credit -= len(data)
        if data:
            self._enqueue(Kind.DATA, stream, data)

    def end(self, stream: int) -> None:
        """Ends the sending side of the stream."""
        if stream in self._flows:
            self._enqueue(Kind.END, stream)

    def close(self, stream: int, *, kind: Kind = Kind.CLOSE) -> None:
        """Removes the stream, and queues CLOSE or RESET unless the peer has already closed it."""
        if self._remove_stream(stream):
            self._enqueue(kind, stream)

    def consumed(self, stream: int, count: int) -> None:
        """Records that `count` bytes were read. Credit is returned to the peer in batches of a quarter window."""
        self._return_credit(self._link, _LINK, count, LINK_WINDOW)
        flow = self._flows.get(stream)
        if flow is not None and not flow.has_peer_ended:
            window = REPLY_WINDOW if self._is_ours(stream) else STREAM_WINDOW
            self._return_credit(flow, stream, count, window)

    def ping(self) -> None:
        """Queues a PING."""
        self._enqueue(Kind.PING, _LINK)

    def _return_credit(self, flow: _Flow, stream: int, count: int, window: int) -> None:
        """Adds `count` bytes that were read, and sends a CREDIT once they make up a quarter of the `window`."""
        flow.unreported += count
        if flow.unreported >= window // 4:
            flow.granted += flow.unreported
            self._enqueue(Kind.CREDIT, stream, _CREDIT.pack(flow.unreported))
            flow.unreported = 0

    def _enqueue(self, kind: Kind, stream: int, payload: bytes | memoryview = b"") -> None:
        """Queues a frame for `take`, without copying its payload."""
        self._queue.append(_HEADER.pack(kind << 24 | len(payload), stream))
        if payload:
            self._queue.append(payload)
        self.queued += MUX_HEADER_BYTES + len(payload)

    def _remove_stream(self, stream: int) -> bool:
        """Forgets a stream, and returns whether it was open."""
        if self._flows.pop(stream, None) is None:
            return False
        if self._is_ours(stream):
            self._our_streams -= 1
        else:
            self._their_streams -= 1
        return True

    def _is_ours(self, stream: int) -> bool:
        """Returns whether this side has opened the stream, which the parity of its number shows."""
        return stream & 1 == self._parity

    # -- receiving

    @property
    def expected(self) -> int:
        """The number of bytes that are missing from the DATA frame that is being received."""
        return self._data_left

    def receive(self, data_untrusted: bytes) -> Iterator[Frame]:
        """Decodes received bytes into frames. Raises MuxError.

        The payload of a DATA frame is not buffered: each fragment is yielded as a frame of its own.
        """
        data = self._partial + data_untrusted
        offset = 0
        view = memoryview(data)
        size = len(data)
        while offset < size:
            if self._data_left:  # the next bytes continue the payload of a DATA frame
                kind = Kind.DATA
                stream = self._data_stream
                end = min(size, offset + self._data_left)
                self._data_left -= end - offset
            elif size - offset < MUX_HEADER_BYTES:
                break
            else:
                word, stream = _HEADER.unpack_from(data, offset)
                kind, length = _check_header(word, stream)
                offset += MUX_HEADER_BYTES
                if kind is Kind.DATA:
                    self._data_left = length
                    self._data_stream = stream
                    continue
                end = offset + length
                if end > size:  # the control frame is incomplete, and is parsed again later
                    offset -= MUX_HEADER_BYTES
                    break
            # Small payloads are copied, because a view would keep all of `data` in memory.
            payload = view[offset:end] if end - offset > size // 2 else data[offset:end]
            offset = end
            if self._apply_frame(kind, stream, payload):
                yield Frame(kind, stream, payload)
        self._partial = data[offset:]

    def _apply_frame(self, kind: Kind, stream: int, payload: bytes | memoryview) -> bool:
        """Applies a frame to the state. Returns False for a frame that was in flight when we closed its stream."""
        if kind is Kind.DATA:
            self._link.granted -= len(payload)
            if self._link.granted < 0:
                raise MuxError("more bytes than the connection was granted")
        if stream == _LINK:
            if kind is Kind.CREDIT:
                _add_credit(self._link, payload, LINK_WINDOW)
            elif kind is Kind.PING:
                self._enqueue(Kind.PONG, _LINK)
            return True
        if kind is Kind.OPEN:
            self._accept_stream(stream)
            return True
        flow = self._flows.get(stream)
        if flow is None:
            if stream > self._highest[stream & 1]:
                raise MuxError(f"stream {stream} was never opened")
            if kind is Kind.DATA:  # nobody will read these bytes
                self._return_credit(self._link, _LINK, len(payload), LINK_WINDOW)
            return False
        self._apply_stream_frame(kind, stream, flow, payload)
        return True

    def _apply_stream_frame(
        self, kind: Kind, stream: int, flow: _Flow, payload: bytes | memoryview
    ) -> None:
        """Applies a DATA, CREDIT, END, CLOSE or RESET to an open stream. Raises MuxError."""
        if kind is Kind.DATA:
            flow.granted -= len(payload)
            if flow.granted < 0 or flow.has_peer_ended:
                raise MuxError("more bytes than the stream was granted")
        elif kind is Kind.CREDIT:
            _add_credit(flow, payload, STREAM_WINDOW if self._is_ours(stream) else REPLY_WINDOW)
        elif kind is Kind.END:
            flow.has_peer_ended = True
        else:
            self._remove_stream(stream)

    def _accept_stream(self, stream: int) -> None:
        """Registers a stream that the peer opens. Raises MuxError if its number is invalid or there are too many."""
        has_wrapped = stream < _HALF <= self._latest
        is_next = stream > self._latest or has_wrapped
        if self._is_ours(stream) or not is_next or stream in self._flows:
            raise MuxError(f"stream {stream} may not be opened by the peer")
        if self._their_streams >= self._max_streams:
            raise MuxError(f"more than {self._max_streams} streams at once")
        self._their_streams += 1
        self._latest = stream
        self._highest[stream & 1] = max(self._highest[stream & 1], stream)
        self._flows[stream] = _Flow(REPLY_WINDOW, STREAM_WINDOW)


def _check_header(word: int, stream: int) -> tuple[Kind, int]:
    """Validates a frame header, and returns the kind and the payload length that its first `word` holds."""
    kind = _KINDS.get(word >> 24)
    length = word & 0xFFFFFF
    if kind is None:
        raise MuxError(f"an unknown frame of kind {word >> 24}")
    if kind is Kind.DATA:
        is_valid = 0 < length <= MAX_PAYLOAD
    else:
        is_valid = length == (_CREDIT.size if kind is Kind.CREDIT else 0)
    if not is_valid:
        raise MuxError(f"a {kind.name} of {length} bytes is invalid")
    is_link_frame = kind in {Kind.PING, Kind.PONG} or (kind is Kind.CREDIT and stream == _LINK)
    if is_link_frame != (stream == _LINK):
        raise MuxError(f"a {kind.name} of stream {stream} is invalid")
    return kind, length


def _add_credit(flow: _Flow, payload: bytes | memoryview, window: int) -> None:
    """Applies the payload of a CREDIT frame. Raises MuxError if the credit would exceed the `window`."""
    (count,) = _CREDIT.unpack(payload)
    flow.credit += count
    if flow.credit > window:
        raise MuxError(f"a credit of {count} bytes beyond the window")

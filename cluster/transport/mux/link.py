"""Runs a Mux over one connection: QUIC, TLS over TCP, or a socket pair."""

import math
from collections.abc import Callable

import trio

from cluster.transport.base import PeerDownError
from cluster.transport.mux.frames import MAX_STREAMS, Frame, Kind, Mux, MuxError
from cluster.transport.mux.pipe import Pipe
from cluster.transport.mux.stream import PeerStream, Waiter
from cluster.transport.progress import Progress

# A CLOSE or RESET waits this long for other frames. Most RPCs are soon followed by another, so this saves a datagram
# and its acknowledgement.
_CLOSE_DELAY_SECONDS = 0.005
# A stream may write while the send queue is shorter than this, and may fill it to twice this size. A run of shard
# blocks therefore goes out in one frame with its header.
_QUEUE_BYTES = 256 << 10
# Smaller writes wait for the end of the scheduler tick, and are coalesced with those of other streams.
_SMALL_BYTES = 16 << 10
# The queue also holds replies to control frames. A peer that requests them and never reads is disconnected.
_MAX_QUEUE_BYTES = 2 * _QUEUE_BYTES + (1 << 20)


OnStream = Callable[[PeerStream], None]


class MuxLink:
    """An authenticated connection that carries streams in both directions. `run` must be running."""

    def __init__(
        self, pipe: Pipe, on_stream: OnStream, *, dialled: bool, max_streams: int = MAX_STREAMS
    ) -> None:
        """`on_stream` is called with each stream that the peer opens."""
        self._pipe = pipe
        self._on_stream = on_stream
        self._mux = Mux(dialled=dialled, max_streams=max_streams)
        self._streams: dict[int, PeerStream] = {}
        self._starved: dict[int, PeerStream] = {}  # streams that wait for credit or queue space
        self._writer = Waiter()  # wakes the writer task
        self._is_urgent = False  # whether anything other than CLOSE and RESET is queued
        self._slots = trio.lowlevel.ParkingLot()  # tasks that wait to open a stream
        self._scope = trio.CancelScope()
        self._reason = ""  # why the connection has ended; empty while it is up
        self.heard_at = trio.current_time()  # when bytes last arrived
        self._progress = Progress()
        self.is_cut = False  # drops all traffic; see PeerTransport.cut_off

    @property
    def is_up(self) -> bool:
        """Whether the connection can open streams."""
        return not self._reason

    @property
    def open_streams(self) -> int:
        """The number of open streams, whichever side opened them."""
        return len(self._streams)

    async def open_stream(self, spare: int = 0) -> PeerStream:
        """Opens a stream, waiting until the limit allows `spare` further ones. Raises PeerDownError."""
        while self.is_up and self._mux.free_streams <= spare:
            await self._slots.park()
        if not self.is_up:
            raise PeerDownError(self._reason)
        stream = PeerStream(self, self._mux.open())
        self._streams[stream.number] = stream
        return stream

    def supersede(self) -> None:
        """Tells the open streams that new streams use another connection."""
        for stream in self._streams.values():
            stream.is_superseded = True

    def poll_progress(self, now: float) -> float:
        """See Progress.poll."""
        return -math.inf if self.is_cut else self._progress.poll(self._pipe.count_bytes(), now)

    def ping(self) -> None:
        """Sends a PING. The peer's PONG updates `heard_at`."""
        self._mux.ping()
        self._send_soon()

    def close(self, reason: str) -> None:
        """Aborts all streams, and sends the reason to the peer if possible."""
        if self.is_up:
            self._reason = reason
            self._scope.cancel()
            for stream in list(self._streams.values()):
                stream.abort(reason)
            self._streams.clear()
            self._starved.clear()
            self._slots.unpark_all()
            self._pipe.close(reason)

    async def run(self) -> None:
        """Runs the connection until it ends or is cancelled. A peer cannot make it raise an exception."""
        try:
            with self._scope:
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(self._write)
                    self.close(await self._pipe.run(self._receive, self._flush))
        finally:
            self.close("the connection was aborted")

    async def _write(self) -> None:
        """Sends the queued frames of all streams in one write per scheduler tick."""
        while True:
            while not self._may_flush():
                await self._writer.sleep()
            if not self._is_urgent:
                with trio.move_on_after(_CLOSE_DELAY_SECONDS):
                    await self._writer.sleep()
            self._flush()

    def _may_flush(self) -> bool:
        """Returns whether frames are queued, and the connection can take them now."""
        return self._mux.queued > 0 and not self.is_cut and self._pipe.is_ready

    def _flush(self) -> None:
        """Writes all queued frames if that is possible, and wakes the streams that wait for room in the queue."""
        if self._may_flush():
            self._is_urgent = False
            self._pipe.write(self._mux.take())
            if self._starved:
                starved = self._starved
                self._starved = {}
                for stream in starved.values():
                    stream.wake_sender()

    def _receive(self, data_untrusted: bytes) -> int:
        """Handles received bytes, and returns how many more are certain to follow.

        A protocol error closes the connection instead of raising an exception.
        """
        if self.is_cut or not self.is_up:
            return 0
        self.heard_at = trio.current_time()
        try:
            for frame in self._mux.receive(data_untrusted):
                self._dispatch(frame)
        except MuxError as error:
            self.close(f"the peer broke the protocol: {error}")
        if self._mux.queued > _MAX_QUEUE_BYTES:
            self.close("the peer does not read the replies to its frames")
        if self._mux.queued:
            self._send_soon()
        return self._mux.expected

    def _dispatch(self, frame: Frame) -> None:
        """Passes a received frame to its stream, or creates the stream. The Mux has already validated the frame."""
        kind, number, payload = frame
        stream = self._streams.get(number)
        if kind is Kind.DATA and stream is not None:
            stream.feed(payload)
        elif kind is Kind.OPEN:
            stream = self._streams[number] = PeerStream(self, number)
            self._on_stream(stream)
        elif kind is Kind.CREDIT and not number:  # credit for the whole connection
            for starved in list(self._streams.values()):
                starved.wake_sender()
        elif stream is None:
            return  # a PONG
        elif kind is Kind.CREDIT:
            stream.wake_sender()
        elif kind is Kind.END:
            stream.note_end()
        else:
            self._end(stream, kind)

    def _end(self, stream: PeerStream, kind: Kind) -> None:
        """Ends a stream that the peer has closed or reset."""
        del self._streams[stream.number]
        self._free_slot()
        if kind is Kind.CLOSE:
            stream.note_end()
            stream.note_stopped_reading()
        else:
            stream.abort("the peer has reset the stream")

    def _send_soon(self) -> None:
        """Has the writer task send the queued frames at the end of this scheduler tick."""
        self._is_urgent = True
        self._writer.wake()

    def _free_slot(self) -> None:
        """Wakes one task that waits in `open_stream`, because a stream has ended."""
        if self._slots:
            self._slots.unpark()

    # -- see Carrier

    def capacity(self, stream: PeerStream) -> int:
        """See Carrier. The stream's credit and the room in the send queue both limit it."""
        queued = self._mux.queued
        capacity = min(self._mux.credit(stream.number), 2 * _QUEUE_BYTES - queued)
        if queued >= _QUEUE_BYTES:
            capacity = 0
        if capacity <= 0:
            self._starved[stream.number] = stream
        return capacity

    def send(self, stream: PeerStream, data: memoryview, *, end: bool) -> None:
        """See Carrier. A large write is sent at once, and a small one together with those of other streams."""
        at_once = self._mux.queued + len(data) >= _SMALL_BYTES
        if not at_once or self.is_cut or not self._pipe.is_ready:
            data = _immutable(data)  # it stays queued, and the caller may reuse its buffer
        self._mux.data(stream.number, data)
        if end:
            self._mux.end(stream.number)
        if at_once:
            self._flush()
        if self._mux.queued:
            self._send_soon()

    def send_now(self, stream: PeerStream, data: bytes, *, close: bool) -> None:
        """See Carrier."""
        self._mux.data(stream.number, memoryview(data))
        if close:
            self._forget(stream, Kind.CLOSE)
        self._flush()
        if self._mux.queued:
            self._send_soon()

    def consumed(self, stream: PeerStream, count: int) -> None:
        """See Carrier."""
        queued = self._mux.queued
        self._mux.consumed(stream.number, count)
        if self._mux.queued > queued:
            self._send_soon()

    def close_stream(self, stream: PeerStream) -> None:
        """See Carrier."""
        self._drop(stream, Kind.CLOSE)

    def reset_stream(self, stream: PeerStream) -> None:
        """See Carrier."""
        self._drop(stream, Kind.RESET)

    def _drop(self, stream: PeerStream, kind: Kind) -> None:
        """Closes or resets a stream. The frame may wait briefly, so that it shares a packet with the next RPC."""
        if self._forget(stream, kind):
            self._writer.wake()  # without marking the queue as urgent

    def _forget(self, stream: PeerStream, kind: Kind) -> bool:
        """Removes a stream and queues its CLOSE or RESET, without sending it. Returns whether the stream was open."""
        is_known = self._streams.pop(stream.number, None) is not None
        if is_known:
            self._mux.close(stream.number, kind=kind)
            self._free_slot()
        return is_known


def _immutable(data: memoryview) -> memoryview:
    """Returns an immutable view of the same bytes, copying them unless they are a whole bytes object."""
    whole = data.obj
    return data if isinstance(whole, bytes) and len(whole) == len(data) else memoryview(bytes(data))

"""A QUIC connection to a peer. Its single QUIC stream carries a MuxLink, which it calls without a task switch."""

import math
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Final

import trio
from aioquic.quic import events
from aioquic.quic.configuration import SMALLEST_MAX_DATAGRAM_SIZE
from trio.abc import Stream

from cluster.transport.base import PeerDownError
from cluster.transport.progress import ByteCounts
from cluster.transport.quic.connection import MutualTlsConnection
from cluster.transport.quic.udp import Address, Datagrams

_QUEUE_BYTES: Final = 256 << 10  # unacknowledged bytes at which the sender must wait
_MAX_GREETING: Final = 4096  # bytes that a client may send before it is accepted
_STREAM: Final = 0  # the first client-initiated bidirectional stream
_CONFIRM_SECONDS: Final = 0.3  # for the peer to refute an ICMP "port unreachable"
# An acknowledgement waits this long to be sent along with data. Peers allow 25 ms (RFC 9000, section 13.2.1).
_ACK_DELAY_SECONDS: Final = 0.02
# This many received bytes are acknowledged without delay, or two full datagrams if they are larger (section 13.2.2).
_ACK_BYTES: Final = 8 << 10
# aioquic adds an acknowledgement to a packet only after this time, so a quick reply would be followed by a second
# datagram. Arrivals are therefore dated back by it, which shortens the measured round trips by as much.
_AIOQUIC_ACK_DELAY_SECONDS: Final = 0.001


class QuicLink(Stream):
    """A QUIC connection that serves as a Trio Stream during the greeting, and as a Pipe afterwards."""

    def __init__(
        self, core: MutualTlsConnection, address: Address, flush: Callable[[QuicLink], None]
    ) -> None:
        """`flush` sends what `take_datagrams` returns."""
        self.core = core
        self.address = address
        self.timer: float | None = None  # when `handle_timer` is to be called
        self.is_established = False  # the handshake is complete
        self.reason = ""  # why the connection has ended; empty while it is open
        # This is called with each new local connection id.
        self.on_id: Callable[[bytes], None] | None = None
        self._flush = flush
        self._has_failed = False  # aioquic has raised an error, and is not used any more
        self._unreachable_at: float | None = None
        self._unacknowledged = 0  # bytes received since the last datagram was sent
        datagram_bytes = core.configuration.max_datagram_size or SMALLEST_MAX_DATAGRAM_SIZE
        self._ack_bytes = max(_ACK_BYTES, 2 * datagram_bytes)
        self._is_held_up = False  # written bytes may be waiting for the peer's acknowledgements
        self._written = 0  # bytes written since the last call of `take_datagrams`
        self._total_written = self._total_received = 0
        self._greeting = bytearray()  # bytes received before `run` was called
        self.max_greeting = _MAX_GREETING  # raised for a client that has to send a claim
        self._has_ended = False
        self._receive: Callable[[bytes], int] | None = None  # see `run`
        self._on_ready: Callable[[], None] | None = None
        self._is_full = False  # the sender waits for space in the queue
        self._changed = trio.Event()

    def connect(self) -> None:
        """Begins the handshake of a client."""
        self.core.connect(self.address, trio.current_time())
        self._flush(self)

    @contextmanager
    def _isolated(self) -> Iterator[None]:
        """Closes only this connection if aioquic raises an exception, which a crafted packet may cause."""
        try:
            yield
        except Exception as error:  # noqa: BLE001 - see the docstring
            self._has_failed = True
            self._end(f"QUIC failed: {type(error).__name__}: {error}")

    async def wait_established(self) -> None:
        """Waits until the handshake is complete. Raises PeerDownError."""
        while not self.is_established and not self.reason:
            await self._changed.wait()
        if self.reason:
            raise PeerDownError(self.reason)

    def _end(self, reason: str) -> None:
        """Records why the connection has ended, unless a reason is known already, and wakes the waiting tasks."""
        if not self.reason:
            self.reason = reason
            self._note_change()

    def _note_change(self) -> None:
        """Wakes all tasks that wait for the handshake, for bytes of the greeting, or for the end."""
        changed = self._changed
        self._changed = trio.Event()
        changed.set()

    # -- see trio.abc.Stream: for the greeting

    async def send_all(self, data: bytes | bytearray | memoryview) -> None:
        """See trio.abc.SendStream."""
        await trio.lowlevel.checkpoint()
        if self.reason:
            raise trio.BrokenResourceError(self.reason)
        self.write(bytes(data))

    async def wait_send_all_might_not_block(self) -> None:
        """See trio.abc.SendStream."""
        await trio.lowlevel.checkpoint()

    async def receive_some(self, max_bytes: int | None = None) -> bytes:
        """See trio.abc.ReceiveStream."""
        await trio.lowlevel.checkpoint()
        while not self._greeting:
            if self._has_ended:
                return b""
            if self.reason:
                raise trio.BrokenResourceError(self.reason)
            await self._changed.wait()
        data = bytes(self._greeting[:max_bytes])
        del self._greeting[:max_bytes]
        return data

    async def aclose(self) -> None:
        """See trio.abc.AsyncResource."""
        self.close("the connection was closed")
        await trio.lowlevel.checkpoint()

    # -- see Pipe

    @property
    def is_ready(self) -> bool:
        """See Pipe."""
        self._is_full = self.core.buffered >= _QUEUE_BYTES
        return not self._is_full

    def count_bytes(self) -> ByteCounts:
        """See Pipe. Every byte in flight waits for the peer's process, since its kernel acknowledges nothing."""
        waiting = self.core.buffered
        acknowledged = self._total_written - waiting
        return ByteCounts(self._total_received, acknowledged, waiting > 0, waiting > 0)

    def write(self, data: bytes) -> None:
        """See Pipe."""
        if not self.reason:
            with self._isolated():
                self.core.send_stream_data(_STREAM, data)
            size = len(data)
            self._written += size
            self._total_written += size
            self._flush(self)

    def close(self, reason: str) -> None:
        """See Pipe."""
        if not self.reason:
            self.core.close(reason_phrase=reason[:200])
            self._end(reason)
            self._flush(self)

    async def run(self, receive: Callable[[bytes], int], on_ready: Callable[[], None]) -> str:
        """See Pipe."""
        self._receive = receive
        self._on_ready = on_ready
        if self._greeting:
            receive(bytes(self._greeting))
        while not self.reason and not self._has_ended:
            await self._changed.wait()
        return self.reason or "the peer has closed the connection"

    # -- called by the pump

    def receive(self, data_untrusted: bytes, now: float) -> None:
        """Passes a received datagram to aioquic. Call `take_events` afterwards."""
        self._unacknowledged += len(data_untrusted)
        if self.is_established:
            now -= _AIOQUIC_ACK_DELAY_SECONDS
        if not self._has_failed:
            with self._isolated():
                self.core.receive_datagram(data_untrusted, self.address, now)

    def handle_timer(self, now: float) -> None:
        """Handles the expiry of `timer`. Call `take_events` afterwards."""
        if self._unreachable_at is not None and self._unreachable_at <= now:
            self._unreachable_at = None
            self.close("the peer's port is closed")
        if not self._has_failed:
            with self._isolated():
                # This recomputes the loss timer, which a packet that was not followed by a flush may have cleared.
                self.core.get_timer()
                self.core.handle_timer(now)

    def note_unreachable(self, now: float) -> None:
        """Handles an ICMP "port unreachable". It may be forged, so the peer is pinged before the connection closes."""
        if self.is_established and not self.reason and self._unreachable_at is None:
            self._unreachable_at = now + _CONFIRM_SECONDS
            self.core.send_ping(1)
            self._flush(self)

    def take_datagrams(self, now: float) -> Datagrams:
        """Returns the datagrams to send now, and sets `timer`."""
        datagrams: Datagrams = []
        self.timer = None
        if not self._has_failed:
            with self._isolated():
                pending = self.core.datagrams_to_send(now)
                self.timer = self.core.get_timer()
                datagrams = pending  # nothing is sent if either call has failed
        if datagrams:
            self._unacknowledged = 0
        if self._written:
            # Headers count as payload here, so a few held bytes can go unnoticed. They are sent by `timer`.
            self._is_held_up |= sum(len(data) for data, _ in datagrams) < self._written
            self._written = 0
        if self._unreachable_at is not None and not self.reason:
            self.timer = min(self.timer or math.inf, self._unreachable_at)
        return datagrams

    def delay_ack(self, now: float) -> float | None:
        """Delays the acknowledgement of a few datagrams. Returns the new `timer`, or None to flush at once.

        It is not delayed during the handshake or the close, after many bytes, or while our own bytes are held up.
        """
        self._is_held_up = self._is_held_up and self.core.buffered > 0
        is_urgent = self.reason or self._is_held_up or self._unacknowledged >= self._ack_bytes
        if is_urgent or not self.is_established:
            return None
        self.timer = min(self.timer or math.inf, now + _ACK_DELAY_SECONDS)
        return self.timer

    def take_events(self) -> None:
        """Handles aioquic's events, and passes the received stream bytes on in one piece."""
        arrived: list[bytes] = []
        while (event := self.core.next_event()) is not None:
            self._unreachable_at = None
            self._handle_event(event, arrived)
        data = b"".join(arrived)
        if data:
            self._total_received += len(data)
            self._deliver(data)
        reason = self.core.end_reason
        if reason is not None:
            self._end(reason or "the peer has closed the connection")

    def wake_sender(self) -> None:
        """Wakes the sender if there is space in the queue again."""
        if self._is_full and self.is_ready and self._on_ready is not None:
            self._on_ready()

    def _handle_event(self, event: events.QuicEvent, arrived: list[bytes]) -> None:
        """Handles one of aioquic's events. Bytes of the stream are appended to `arrived`."""
        match event:
            case events.StreamDataReceived() if event.stream_id == _STREAM:
                arrived.append(event.data)
                if event.end_stream:
                    self._has_ended = True
                    self._note_change()
            case events.StreamDataReceived():
                self.close("the peer has opened a second stream")
            case events.HandshakeCompleted():
                self.is_established = True
                self._note_change()
            case events.ConnectionIdIssued() if self.on_id is not None:
                self.on_id(event.connection_id)
            case events.StreamReset() | events.StopSendingReceived():
                self.close("the peer has reset the connection's stream")

    def _deliver(self, data: bytes) -> None:
        """Passes received bytes to the multiplexer, or buffers them while the greeting is under way."""
        if self._receive is not None:
            self._receive(data)
            return
        self._greeting += data
        if len(self._greeting) > self.max_greeting and not self.core.configuration.is_client:
            self.close("the peer sent too much data before it was accepted")
        self._note_change()

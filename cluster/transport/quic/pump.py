"""Moves datagrams between a UDP socket and its QUIC connections, and runs their timers."""

import math
from collections.abc import Iterable
from typing import Protocol

import trio

from cluster.transport.quic.link import QuicLink
from cluster.transport.quic.udp import Address, UdpSocket

# The shortest time between two runs of the timers. aioquic's pacer asks to be woken every millisecond during a
# transfer, which is wasted CPU: the data that an acknowledgement allows is sent when that arrives.
_TIMER_SECONDS = 0.005
_MAX_READS = 64  # datagrams that are read before other tasks may run


class Router(Protocol):
    """The mapping from the datagrams of one socket to its connections."""

    def find(self, data_untrusted: bytes, address: Address) -> QuicLink | None:
        """Returns the datagram's connection, or None to drop the datagram."""
        ...

    def answer(self, data_untrusted: bytes, address: Address) -> None:
        """Answers a datagram that is not QUIC."""
        ...

    def links(self) -> Iterable[QuicLink]:
        """Returns all connections of the socket."""
        ...

    def forget(self, link: QuicLink) -> None:
        """Removes a connection that has ended."""
        ...


class Pump:
    """The I/O and timer tasks of one UDP socket. `run` must be running."""

    def __init__(self, udp: UdpSocket) -> None:
        self.udp = udp
        self._alarm = trio.CancelScope()  # its deadline is the next timer
        self._earliest_alarm = 0.0

    def flush(self, link: QuicLink) -> None:
        """Sends what a connection has queued, and schedules its next timer."""
        for data, address in link.take_datagrams(trio.current_time()):
            self.udp.send(data, address)
        if link.timer is not None:
            self._set_alarm(link.timer)
        elif link.reason:
            # A closed connection with nothing left to send is removed at once.
            self._set_alarm(-math.inf)
        link.wake_sender()

    def _set_alarm(self, wake_at: float) -> None:
        """Makes the timers run at the Trio time `wake_at`, but no sooner than _TIMER_SECONDS after their last run."""
        if wake_at < self._alarm.deadline:
            self._alarm.deadline = max(wake_at, self._earliest_alarm)

    async def run(self, router: Router) -> None:
        """Moves datagrams until cancelled."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self.udp.run)
            nursery.start_soon(self._run_timers, router)
            while True:
                await self.udp.wait_readable()
                self._read(router)

    async def _run_timers(self, router: Router) -> None:
        """Runs the timers. Most are postponed before they expire, so the earliest is recomputed only on waking."""
        while True:
            # Read pending datagrams first, or a stall of this process would look like a timeout of the peer.
            self._read(router)
            now = trio.current_time()
            self._earliest_alarm = now + _TIMER_SECONDS
            deadline = math.inf
            for link in list(router.links()):
                if link.timer is not None and link.timer <= now:
                    link.handle_timer(now)
                    link.take_events()
                    self.flush(link)
                if link.timer is not None:
                    deadline = min(deadline, link.timer)
                elif link.reason:
                    router.forget(link)
            with trio.CancelScope(deadline=max(deadline, self._earliest_alarm)) as self._alarm:
                await trio.sleep_forever()

    def _read(self, router: Router) -> None:
        """Passes the waiting datagrams to their connections, each of which then handles its events and replies once."""
        touched: set[QuicLink] = set()
        for _ in range(_MAX_READS):
            received = self.udp.receive()
            if received is None:
                break
            data, address = received
            if not data:
                continue
            if not data[0] & 0xC0:  # not a QUIC packet (RFC 9000, section 17)
                router.answer(data, address)
            elif (link := router.find(data, address)) is not None:
                link.receive(data, trio.current_time())
                touched.add(link)
        for link in touched:
            link.take_events()
            due = link.delay_ack(trio.current_time())
            if due is None:
                self.flush(link)
            else:
                self._set_alarm(due)
        if self.udp.is_refused:
            self.udp.is_refused = False
            for link in router.links():
                link.note_unreachable(trio.current_time())

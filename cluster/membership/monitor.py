"""Drives the failure detector of one peer: sends the pings, and cancels pending RPCs when the peer goes down."""

import math
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager

import msgspec
import trio

from cluster.base.supervision import Emit
from cluster.membership.detector import DetectorSettings, FailureDetector
from cluster.transport.base import PeerDownError

# The monitor wakes at this interval while a ping is pending. Oversleeping by as much means that this process stalled.
_POLL_SECONDS = 0.3


class PeerChanged(msgspec.Struct, frozen=True):
    """Event: a peer came up, went down, or refuses this node for a new reason."""

    peer: str  # the peer's name
    is_up: bool
    reason: str


class PeerMonitor:
    """The source of one peer's liveness for the whole process. `run` must be running."""

    def __init__(
        self,
        name: Callable[[], str],
        settings: DetectorSettings,
        emit: Emit,
        *,
        probe: Callable[[], float] = lambda: -math.inf,
        is_told: Callable[[], bool] = lambda: False,
        on_news: Callable[[], None] = lambda: None,
    ) -> None:
        """Creates the monitor.

        Args:
            name: Returns the peer's current name, for messages.
            settings: The intervals.
            emit: Receives PeerChanged.
            probe: Returns the latest Trio time at which the peer has sent or taken bytes. See Transport.probe.
            is_told: Returns whether another process watches the peer for this one, which then pings only on demand.
            on_news: Called when the peer comes up or goes down, and repeatedly while it is late.
        """
        self._name = name
        self._settings = settings
        self._emit = emit
        self._probe = probe
        self._is_told = is_told
        self._on_news = on_news
        self.detector = FailureDetector(
            settings, trio.current_time(), f"node {name()} has not answered yet"
        )
        self._while_up: set[trio.CancelScope] = set()
        self._came_up = trio.Event()
        self._ping_wanted = trio.Event()
        self.is_late = False  # the peer is up, but has not answered the current ping promptly

    async def run(
        self, ping: Callable[[], Awaitable[None]], after_ping: Callable[[float], None]
    ) -> None:
        """Pings the peer until cancelled.

        Args:
            ping: Sends one ping, and calls `mark_up` or `mark_down`. It is cancelled if the peer stays silent.
            after_ping: Called after each ping, even one that was not needed, with the Trio time at which it was due.
        """
        self.ping_now()
        while True:
            sent_at = trio.current_time()
            was_up = self.detector.is_up
            if self._ping_wanted.is_set() or not self._is_told():
                self._ping_wanted = trio.Event()
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(self._time_out, sent_at, nursery.cancel_scope)
                    await ping()
                    nursery.cancel_scope.cancel()
                self.is_late = False
                if was_up and self.detector.is_up:
                    self.detector.patience.add(trio.current_time() - sent_at)
            after_ping(sent_at)
            due_at = trio.current_time() + self._settings.ping_seconds
            with trio.move_on_at(due_at):
                await self._ping_wanted.wait()
            has_stalled = trio.current_time() > due_at + _POLL_SECONDS
            if has_stalled:  # this process could not have heard the peer
                self.detector.reset_silence(trio.current_time())

    async def _time_out(self, sent_at: float, ping: trio.CancelScope) -> None:
        """Marks the peer as down and cancels the ping when its deadline has passed.

        The time by which this process wakes late is added to the deadline, so that a slow observer does not blame a
        healthy peer (Dadgar et al., "Lifeguard: Local Health Awareness for More Accurate Failure Detection", 2018).
        """
        detector = self.detector
        now = sent_at
        deadline = detector.deadline(sent_at)
        while now < deadline:
            slept_at = now
            wake_at = min(deadline, now + _POLL_SECONDS)
            await trio.sleep_until(wake_at)
            now = trio.current_time()
            has_stalled = now > slept_at + 2 * _POLL_SECONDS
            # If another process watches the peer for this one, it decides when the peer is down.
            if has_stalled or (detector.is_up and self._is_told()):
                detector.reset_silence(now)
            elif wake_at < deadline:
                deadline += now - wake_at
            detector.reset_silence(self._probe())
            deadline = max(deadline, detector.deadline(sent_at))
            self.is_late = detector.is_up
            if self.is_late:
                self._on_news()
        self.mark_down(f"node {self._name()} does not answer")
        ping.cancel()

    def ping_now(self) -> None:
        """Sends the next ping at once, or as soon as the one in progress has ended."""
        self._ping_wanted.set()

    def mark_up(self) -> None:
        """Records that the peer has answered a ping."""
        was_down = self.detector.on_answer(trio.current_time())
        if was_down:
            self._emit(PeerChanged(self._name(), is_up=True, reason=""))
            self._on_news()
            self._came_up.set()
            self._came_up = trio.Event()

    def mark_down(self, reason: str, *, is_refusal: bool = False) -> None:
        """Records that the peer is unreachable. Each new refusal is logged, since it tells the operator what to fix."""
        is_new_refusal = is_refusal and reason != self.detector.reason
        was_up = self.detector.on_failure(trio.current_time(), reason)
        if was_up or is_new_refusal:
            for scope in self._while_up:
                scope.cancel()
            self._emit(PeerChanged(self._name(), is_up=False, reason=reason))
            self._on_news()

    async def wait_up(self) -> None:
        """Waits until the peer is up, without a timeout. It is not a checkpoint if the peer is up already."""
        while not self.detector.is_up:
            await self._came_up.wait()

    @contextmanager
    def while_up(self) -> Iterator[None]:
        """Cancels the block and raises PeerDownError when the peer goes down, or at once if it is already down."""
        if not self.detector.is_up:
            raise PeerDownError(self.detector.reason)
        with trio.CancelScope() as scope:
            self._while_up.add(scope)
            try:
                yield
            finally:
                self._while_up.discard(scope)
        if scope.cancelled_caught:
            raise PeerDownError(self.detector.reason)

"""Drives the failure detector of one peer: sends the pings, and cancels pending RPCs when the peer goes down."""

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

    def __init__(self, name: Callable[[], str], settings: DetectorSettings, emit: Emit) -> None:
        """`name` returns the peer's current name, for messages."""
        self._name, self._settings, self._emit = name, settings, emit
        self.detector = FailureDetector(
            settings, trio.current_time(), f"node {name()} has not answered yet"
        )
        self._while_up: set[trio.CancelScope] = set()
        self._came_up = trio.Event()
        self._ping_wanted = trio.Event()

    async def run(
        self, ping: Callable[[], Awaitable[None]], after_ping: Callable[[float], None]
    ) -> None:
        """Pings the peer until cancelled.

        Args:
            ping: Sends one ping, and calls `mark_up` or `mark_down`. It is cancelled if the peer stays silent.
            after_ping: Called after each ping, with the Trio time at which that was sent.
        """
        while True:
            self._ping_wanted = trio.Event()
            sent_at = trio.current_time()
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._time_out, sent_at, nursery.cancel_scope)
                await ping()
                nursery.cancel_scope.cancel()
            after_ping(sent_at)
            with trio.move_on_after(self._settings.ping_seconds):
                await self._ping_wanted.wait()

    async def _time_out(self, sent_at: float, ping: trio.CancelScope) -> None:
        while (now := trio.current_time()) < (deadline := self.detector.deadline(sent_at)):
            wake_at = min(deadline, now + _POLL_SECONDS)
            await trio.sleep_until(wake_at)
            if trio.current_time() > wake_at + _POLL_SECONDS:
                self.detector.reset_silence(trio.current_time())
        self.mark_down(f"node {self._name()} does not answer")
        ping.cancel()

    def ping_now(self) -> None:
        """Sends the next ping at once, or as soon as the one in progress has ended."""
        self._ping_wanted.set()

    def mark_up(self) -> None:
        """Records that the peer has answered a ping."""
        if self.detector.on_answer(trio.current_time()):
            self._emit(PeerChanged(self._name(), is_up=True, reason=""))
            self._came_up.set()
            self._came_up = trio.Event()

    def mark_down(self, reason: str, *, is_refusal: bool = False) -> None:
        """Records that the peer is unreachable. Each new refusal is logged, since it tells the operator what to fix."""
        is_new_refusal = is_refusal and reason != self.detector.reason
        if self.detector.on_failure(trio.current_time(), reason) or is_new_refusal:
            for scope in self._while_up:
                scope.cancel()
            self._emit(PeerChanged(self._name(), is_up=False, reason=reason))

    async def wait_up(self) -> None:
        """Waits until the peer is up."""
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

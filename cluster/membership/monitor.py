"""Drives the failure detector of one peer: sends the pings, and cancels pending RPCs when the peer goes down.

The monitor takes a *turn* every `ping_seconds`, and pings the peer if something depends on the answer. Otherwise the
pings *rest*: the monitor sleeps until the next RPC begins, and pings only every `rest_seconds` (ADR 25).
"""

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
# An RPC that is answered within this time does not end a rest, so periodic background queries cause no pings.
_PROMPT_SECONDS = 0.1
# Work is followed by so many turns. The last one finds its results on the peer, and its streams idle.
_FOLLOWING_TURNS = 2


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
        may_rest: Callable[[], bool] = lambda: False,
        on_news: Callable[[], None] = lambda: None,
    ) -> None:
        """Creates the monitor.

        Args:
            name: Returns the peer's current name, for messages.
            settings: The intervals.
            emit: Receives PeerChanged.
            probe: Returns the latest Trio time at which the peer has sent or taken bytes. See Transport.probe.
            is_told: Returns whether another process watches the peer for this one, which then pings only on demand.
            may_rest: Returns whether the caller can do with rare pings. It is asked only at turns.
            on_news: Called when the peer comes up or goes down, and repeatedly while it is late.
        """
        self._name = name
        self._settings = settings
        self._emit = emit
        self._probe = probe
        self._is_told = is_told
        self._may_rest = may_rest
        self._on_news = on_news
        self.detector = FailureDetector(
            settings, trio.current_time(), f"node {name()} has not answered yet"
        )
        self._logged_refusal = ""  # empty unless the last failure was a refusal
        self._while_up: set[trio.CancelScope] = set()
        self._watchers = 0  # the open blocks of `watching`
        self._came_up = trio.Event()
        self._pause = trio.CancelScope()  # ends at the next turn
        self._turn_at = -math.inf  # the earliest time for that turn, unless a ping is wanted
        self._turns_awake = 0  # the number of turns before the monitor may sleep
        self._turns_alert = 0  # the number of those that send a ping
        self._is_resting = False  # as of the end of the last turn
        self._is_ping_wanted = False
        self._is_pinging = False
        self._pinged_at = -math.inf  # when the last ping ended
        self._ping_ended = trio.Event()
        self.is_late = False  # the peer is up, but has not answered the current ping promptly

    async def run(
        self, ping: Callable[[], Awaitable[None]], after_turn: Callable[[float], None]
    ) -> None:
        """Pings the peer until cancelled.

        Args:
            ping: Sends one ping, and calls `mark_up` or `mark_down`. It is cancelled if the peer stays silent.
            after_turn: Called after each turn, even one without a ping, with the Trio time at which it began.
        """
        self.ping_now()
        while True:
            began_at = trio.current_time()
            self._alert_if_needed()
            is_due = self._turns_alert > 0 or began_at >= self._rest_ends_at
            if began_at >= self._turn_at:  # a turn that `ping_now` has inserted does not count
                self._turns_alert = max(0, self._turns_alert - 1)
                self._turns_awake = max(0, self._turns_awake - 1)
            if self._is_ping_wanted or (is_due and not self._is_told()):
                await self._await_answer(ping)
                self._alert_if_needed()
            after_turn(began_at)
            self._is_resting = not self._turns_alert
            await self._wait_for_turn()

    @property
    def _rest_ends_at(self) -> float:
        """The Trio time at which even a peer that nothing waits for is pinged."""
        return self._pinged_at + self._settings.rest_seconds

    def _alert_if_needed(self) -> None:
        """Keeps the pings going while an RPC waits for the peer, or while it is slow or otherwise of interest."""
        is_awaited = self._watchers > 0 or bool(self._while_up)
        if is_awaited or self.detector.is_slow or not self._may_rest():
            self.stay_alert()

    async def _await_answer(self, ping: Callable[[], Awaitable[None]]) -> None:
        """Sends one ping, and waits until it has been answered or has failed."""
        sent_at = trio.current_time()
        was_up = self.detector.is_up
        self._is_ping_wanted = False
        self._is_pinging = True
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._time_out, sent_at, nursery.cancel_scope)
            await ping()
            nursery.cancel_scope.cancel()
        self._pinged_at = trio.current_time()
        self._is_pinging = self.is_late = False
        self._ping_ended.set()
        self._ping_ended = trio.Event()
        if was_up and self.detector.is_up:
            self.detector.patience.add(self._pinged_at - sent_at)

    async def _wait_for_turn(self) -> None:
        """Waits for `ping_seconds`, or sleeps until the rest ends. `ping_now` and `note_call` shorten the wait."""
        self._turn_at = trio.current_time() + self._settings.ping_seconds
        wake_at = self._turn_at if self._turns_awake else max(self._turn_at, self._rest_ends_at)
        with trio.move_on_at(wake_at) as self._pause:
            if self._is_ping_wanted:
                self._pause.cancel()
            await trio.sleep_forever()
        has_stalled = trio.current_time() > self._pause.deadline + _POLL_SECONDS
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
        self._is_ping_wanted = True
        self._pause.cancel()

    def note_call(self) -> None:
        """Records that an RPC begins. A monitor that sleeps then takes a turn soon, to see whether it has ended."""
        if not self._turns_awake:
            wake_at = max(self._turn_at, trio.current_time() + _PROMPT_SECONDS)
            self._pause.deadline = min(self._pause.deadline, wake_at)
        self._turns_awake = _FOLLOWING_TURNS

    def stay_alert(self) -> None:
        """Has the peer pinged at the next turns, even if nothing waits for it."""
        self._turns_alert = _FOLLOWING_TURNS
        self.note_call()

    @property
    def is_outdated(self) -> bool:
        """Whether the pings rest, and the last one, which the peer has answered, is not recent.

        The margin of half a turn lets one node follow the pings of another, without answering their echoes.
        """
        age = trio.current_time() - self._pinged_at
        return self._is_resting and self.detector.is_up and age > self._settings.ping_seconds / 2

    def refresh(self) -> None:
        """Pings the peer at once if what is known of it is outdated."""
        if self.is_outdated and not self._is_pinging:
            self.ping_now()

    async def wait_current(self) -> None:
        """Calls `refresh`, and waits for the result of the ping. It is not a checkpoint if none is needed."""
        self.refresh()
        if self.is_outdated:
            await self._ping_ended.wait()

    async def wait_first_ping(self) -> None:
        """Waits until a ping has been answered or has failed. It is not a checkpoint if one has."""
        if self._pinged_at == -math.inf:
            await self._ping_ended.wait()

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
        is_new_refusal = is_refusal and reason != self._logged_refusal
        self._logged_refusal = reason if is_refusal else ""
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
    def watching(self) -> Iterator[None]:
        """Keeps the pings from resting during a block that waits for the peer. `while_up` does so, too."""
        self.note_call()
        self._watchers += 1
        try:
            yield
        finally:
            self._watchers -= 1

    @contextmanager
    def while_up(self) -> Iterator[None]:
        """Cancels the block and raises PeerDownError when the peer goes down, or at once if it is already down."""
        if not self.detector.is_up:
            raise PeerDownError(self.detector.reason)
        self.note_call()
        with trio.CancelScope() as scope:
            self._while_up.add(scope)
            try:
                yield
            finally:
                self._while_up.discard(scope)
        if scope.cancelled_caught:
            raise PeerDownError(self.detector.reason)

"""Delays commits of small objects briefly so that concurrent writers can join them, as the ext4 journal does.

A commit costs five times as much CPU time as one more object in it. The delay is proportional to the recent commit
latency, so it is short on an idle machine and long when processes compete for cores. There is no delay with only one or
two writers.

With ten clients that PUT 4 KiB objects to one node with six drives, the drives write 17 % fewer bytes and the node uses
about 15 % less CPU time. With 32 clients, batches are large anyway, and the gain is within the noise.
"""

import math
from collections.abc import Callable

import trio

_WAIT_FRACTION = 0.75  # fraction of the writers to wait for; the rest keep the event loop busy
_MAX_WRITERS = 16  # larger batches barely reduce the cost per object
_DECAY = 0.9  # applied to the estimated number of writers at each commit
_FAST_DECAY = 0.6  # applied instead after two consecutive futile waits
_COMMIT_TIMES = 4  # the delay, as a multiple of the commit latency
_MAX_SECONDS = 0.06


class CommitDelay:
    """The pure policy that decides how long the commits of one drive are delayed."""

    def __init__(self) -> None:
        self._writers = 0.0  # decaying maximum of the number of concurrent writers
        self._is_futile = False  # the last commit waited for writers that did not arrive

    def decide(self, waiting: int, commit_seconds: float) -> float:
        """Returns how many seconds a batch of `waiting` objects should wait for more."""
        if not self._expects_more(waiting):
            return 0.0
        return min(_COMMIT_TIMES * commit_seconds, _MAX_SECONDS)

    def note_commit(self, writers: int) -> None:
        """Updates the estimate after a commit. `writers` counts the objects in that commit and in the next batch."""
        was_futile = self._is_futile
        self._is_futile = self._expects_more(writers)
        decay = _FAST_DECAY if was_futile and self._is_futile else _DECAY
        self._writers = max(min(writers, _MAX_WRITERS), self._writers * decay)

    def _expects_more(self, writers: int) -> bool:
        """Returns whether one more writer would still be within the share of the usual writers that is waited for."""
        return writers + 1 <= self._writers * _WAIT_FRACTION


class SharedAlarm:
    """A timer shared by all drives of a process, since they wait for the same writers.

    The first callback that is added sets the deadline for all.
    """

    def __init__(self) -> None:
        self._calls: dict[Callable[[], None], None] = {}
        self._sleep = trio.CancelScope()
        trio.lowlevel.spawn_system_task(self._run)

    def add(self, call: Callable[[], None], seconds: float) -> None:
        """Schedules `call`, which must not raise. It runs once even if it is added several times."""
        if not self._calls:
            self._sleep.deadline = trio.current_time() + seconds
        self._calls[call] = None

    def discard(self, call: Callable[[], None]) -> None:
        """Cancels a callback. The timer is stopped when none is left, which avoids a needless wakeup."""
        if call in self._calls:
            del self._calls[call]
            if not self._calls:
                self._sleep.deadline = math.inf

    async def _run(self) -> None:
        """Sleeps until the deadline that `add` sets cancels the sleep, makes all calls, and starts over."""
        while True:
            with self._sleep:
                await trio.sleep_forever()
            self._sleep = trio.CancelScope()
            calls = self._calls
            self._calls = {}
            for call in calls:
                call()


_alarms: trio.lowlevel.RunVar[tuple[SharedAlarm, SharedAlarm]] = trio.lowlevel.RunVar("alarms")


def shared_alarms() -> tuple[SharedAlarm, SharedAlarm]:
    """Returns the alarms of the running event loop: one for delayed commits, and one for deferred changes."""
    try:
        return _alarms.get()
    except LookupError:
        _alarms.set((SharedAlarm(), SharedAlarm()))
        return _alarms.get()

"""Virtual time, with timers that call a function instead of waking a task.

Most events of a run are a segment that arrives or a disk that answers. A task with a cancel scope for each of them
would cost more than the code under test.
"""

import heapq
import itertools
import math
from collections.abc import Callable
from contextlib import suppress

import trio
from trio._core._run import GLOBAL_RUN_CONTEXT

Callback = Callable[[], object]


class VirtualClock(trio.abc.Clock):
    """Starts at zero, and jumps to the next deadline or timer whenever no task can run."""

    def __init__(self) -> None:
        self._now = 0.0
        self._timers: list[tuple[float, int, Callback, trio.Nursery]] = []  # a heap
        self._order = itertools.count()
        self._sleeper: trio.lowlevel.Task | None = None

    def start_clock(self) -> None:
        """See trio.abc.Clock."""

    def current_time(self) -> float:
        """See trio.abc.Clock."""
        return self._now

    def deadline_to_sleep_time(self, deadline: float) -> float:
        """See trio.abc.Clock. Trio asks this only when no task can run."""
        timer = self._timers[0][0] if self._timers and self._sleeper else math.inf
        due = min(timer, deadline)
        if due > self._now:
            # As with MockClock, `wait_all_tasks_blocked` returns before the clock jumps. Trio has
            # no public way to find out whether a task waits in it.
            if due == math.inf or GLOBAL_RUN_CONTEXT.runner.waiting_for_idle:
                return math.inf
            self._now = due
        if timer <= self._now:
            self._wake()
        return 0

    def add_timer(self, time: float, callback: Callback, nursery: trio.Nursery) -> None:
        """See `call_at`."""
        heapq.heappush(self._timers, (time, next(self._order), callback, nursery))
        if time <= self._now:
            self._wake()

    async def run_timers(self) -> None:
        """Calls the timers as they become due. Other tasks can run between any two of them."""
        timers, task = self._timers, trio.lowlevel.current_task()
        while True:
            if timers and timers[0][0] <= self._now:
                await trio.lowlevel.checkpoint()
            else:
                self._sleeper = task
                await trio.lowlevel.wait_task_rescheduled(self._abort)
            _, _, callback, nursery = heapq.heappop(timers)
            try:
                callback()
            except Exception as error:
                _start_if_open(nursery, _raise, error)

    def _wake(self) -> None:
        task, self._sleeper = self._sleeper, None
        if task is not None:
            trio.lowlevel.reschedule(task)

    def _abort(self, _: object) -> trio.lowlevel.Abort:
        self._sleeper = None
        return trio.lowlevel.Abort.SUCCEEDED


def call_at(time: float, callback: Callback, nursery: trio.Nursery) -> None:
    """Calls `callback` at `time` of Trio's clock, and never at once. Its exception is raised in the nursery.

    With another clock than VirtualClock, a task of the nursery waits for the time.
    """
    clock = trio.lowlevel.current_clock()
    if type(clock) is VirtualClock:
        clock.add_timer(time, callback, nursery)
    else:
        _start_if_open(nursery, _sleep_and_call, time, callback)


def _start_if_open(nursery, *call) -> None:
    with suppress(RuntimeError):  # a deferred commit may be due after its world has ended
        nursery.start_soon(*call)


async def _sleep_and_call(time: float, callback: Callback) -> None:
    if time > trio.current_time():
        await trio.sleep_until(time)
    callback()


async def _raise(error: Exception) -> None:
    raise error

"""Schedules callbacks from worker threads onto the event loop, and starts threads without waiting for them."""

from collections import deque
from collections.abc import Callable
from contextlib import suppress

import outcome
import trio

_SHORTAGE_SECONDS = 0.5  # delay before retrying to start a thread


class LoopCalls:
    """A queue of callbacks that run in order on the Trio thread. A batch costs only one wake-up system call."""

    def __init__(self) -> None:
        self._token = trio.lowlevel.current_trio_token()
        self._calls: deque[tuple[Callable[..., None], tuple[object, ...]]] = deque()
        self._is_woken = False

    def soon(self, call: Callable[..., None], *arguments: object) -> None:
        """Schedules `call` to run after the currently runnable tasks. This is thread-safe. `call` must not raise."""
        self._calls.append((call, arguments))
        if not self._is_woken:
            self._is_woken = True
            with suppress(trio.RunFinishedError):  # the event loop has already exited
                self._token.run_sync_soon(self._call_all)

    def _call_all(self) -> None:
        """Runs the callbacks that are queued now. Those that are added meanwhile wait for the next wake-up."""
        self._is_woken = False  # reset first, so that a callback added from now on wakes the loop
        for _ in range(len(self._calls)):
            call, arguments = self._calls.popleft()
            call(*arguments)


_loop_calls: trio.lowlevel.RunVar[LoopCalls] = trio.lowlevel.RunVar("loop_calls")


def loop_calls() -> LoopCalls:
    """Returns the LoopCalls of the running event loop. It must be called on the Trio thread."""
    try:
        return _loop_calls.get()
    except LookupError:
        _loop_calls.set(LoopCalls())
        return _loop_calls.get()


async def start_thread[T](
    work: Callable[[], T], deliver: Callable[[outcome.Outcome[T]], None]
) -> None:
    """Starts `work` in a thread, which passes the outcome to `deliver`. Retries until a thread can be started."""
    while True:
        try:
            trio.lowlevel.start_thread_soon(work, deliver)
            return
        except RuntimeError, MemoryError:
            await trio.sleep(_SHORTAGE_SECONDS)

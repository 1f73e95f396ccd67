"""Calls from threads back into the event loop, and the start of threads that the caller does not wait for."""

from collections import deque
from collections.abc import Callable
from contextlib import suppress
from typing import TypeVar

import outcome
import trio

_T = TypeVar("_T")
_SHORTAGE_SECONDS = 0.5  # until the next try to start a thread


class LoopCalls:
    """Makes calls on the Trio thread, in order. Those that wait together share one wake-up, which is a system call."""

    def __init__(self) -> None:
        self._token = trio.lowlevel.current_trio_token()
        self._calls: deque[tuple[Callable[..., None], tuple[object, ...]]] = deque()
        self._is_woken = False

    def soon(self, call: Callable[..., None], *arguments: object) -> None:
        """Calls back when the tasks that are ready now have run. For any thread. `call` must not raise."""
        self._calls.append((call, arguments))
        if not self._is_woken:
            self._is_woken = True
            with suppress(trio.RunFinishedError):  # then nobody waits
                self._token.run_sync_soon(self._call_all)

    def _call_all(self) -> None:
        self._is_woken = False  # first: a call that comes from now on wakes the loop again
        for _ in range(len(self._calls)):
            call, arguments = self._calls.popleft()
            call(*arguments)


_loop_calls: trio.lowlevel.RunVar[LoopCalls] = trio.lowlevel.RunVar("loop_calls")


def loop_calls() -> LoopCalls:
    """Returns the LoopCalls of the running event loop. For the Trio thread."""
    try:
        return _loop_calls.get()
    except LookupError:
        _loop_calls.set(LoopCalls())
        return _loop_calls.get()


async def start_thread(
    work: Callable[[], _T], deliver: Callable[[outcome.Outcome[_T]], None]
) -> None:
    """Starts `work` in a thread, which then calls `deliver`. Waits while the process can start no thread."""
    while True:
        try:
            trio.lowlevel.start_thread_soon(work, deliver)
            return
        except (RuntimeError, MemoryError):
            await trio.sleep(_SHORTAGE_SECONDS)

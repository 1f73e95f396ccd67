"""Runs work in threads, and schedules callbacks from them onto the event loop."""

from collections import deque
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import TypeVar

import outcome
import trio

_T = TypeVar("_T")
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


async def start_thread(
    work: Callable[[], _T], deliver: Callable[[outcome.Outcome[_T]], None]
) -> None:
    """Starts `work` in a thread, which passes the outcome to `deliver`. Retries until a thread can be started."""
    while True:
        try:
            trio.lowlevel.start_thread_soon(work, deliver)
            return
        except (RuntimeError, MemoryError):
            await trio.sleep(_SHORTAGE_SECONDS)


async def run_in_thread(
    work: Callable[[], _T], limiter: trio.CapacityLimiter, *, abandon_on_cancel: bool = False
) -> _T:
    """Runs `work` in one of Trio's worker threads, like `trio.to_thread.run_sync`, but at half the CPU time.

    It does not rename the thread or yield before the call, and threads that finish together wake the event loop once.
    `work` cannot use context variables or `trio.from_thread`. Raises RuntimeError if no thread can be started.
    """
    await trio.lowlevel.checkpoint_if_cancelled()
    loop, borrower = loop_calls(), object()
    waiting: trio.lowlevel.Task | None = trio.lowlevel.current_task()

    def finish(result: outcome.Outcome[_T]) -> None:
        limiter.release_on_behalf_of(borrower)
        if waiting is not None:
            trio.lowlevel.reschedule(waiting, result)

    def abort(_: object) -> trio.lowlevel.Abort:
        nonlocal waiting
        if not abandon_on_cancel:
            return trio.lowlevel.Abort.FAILED
        waiting = None
        return trio.lowlevel.Abort.SUCCEEDED

    try:
        limiter.acquire_on_behalf_of_nowait(borrower)
    except trio.WouldBlock:
        await limiter.acquire_on_behalf_of(borrower)
    try:
        trio.lowlevel.start_thread_soon(work, partial(loop.soon, finish))
    except BaseException:
        limiter.release_on_behalf_of(borrower)
        raise
    value: _T = await trio.lowlevel.wait_task_rescheduled(abort)
    return value

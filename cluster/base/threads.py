"""Hands blocking work to threads, and their results back to the event loop.

`run_in_thread` uses the threads of trio.to_thread.run_sync, for about half the cost. `run_sync` names the thread before
each job and after it. Each time the thread gives up the interpreter's lock, and waits until it gets it back.
"""

from collections import deque
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any, TypeVar

import attrs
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
        self.wake()

    def add(self, call: Callable[..., None], *arguments: object) -> None:
        """Like `soon`, but the call waits for the next `wake` or `soon` of any thread."""
        self._calls.append((call, arguments))

    def wake(self) -> None:
        """Has the calls made that wait. For any thread."""
        if self._calls and not self._is_woken:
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


@attrs.define(eq=False)
class _Waiting:
    """A task that waits for a job, and holds its place in the limiter."""

    task: "trio.lowlevel.Task | None"  # None: it was cancelled


@trio.lowlevel.enable_ki_protection
async def run_in_thread(
    work: Callable[[], _T], limiter: trio.CapacityLimiter, *, abandon_on_cancel: bool = False
) -> _T:
    """Runs `work` in a thread. Raises its errors, and RuntimeError or MemoryError if there is no thread for it.

    `abandon_on_cancel`: cancelling returns at once, and the thread goes on. Otherwise it waits for the thread.
    """
    await trio.lowlevel.checkpoint_if_cancelled()
    waiting = _Waiting(trio.lowlevel.current_task())

    def finish(result: outcome.Outcome[_T]) -> None:
        limiter.release_on_behalf_of(waiting)
        if waiting.task is not None:
            trio.lowlevel.reschedule(waiting.task, result)

    def abort(_: object) -> trio.lowlevel.Abort:
        if not abandon_on_cancel:
            return trio.lowlevel.Abort.FAILED
        waiting.task = None
        return trio.lowlevel.Abort.SUCCEEDED

    try:  # without another turn of the loop: the task is about to wait anyway
        limiter.acquire_on_behalf_of_nowait(waiting)
    except trio.WouldBlock:
        await limiter.acquire_on_behalf_of(waiting)
    try:
        trio.lowlevel.start_thread_soon(work, partial(loop_calls().soon, finish))
    except BaseException:
        limiter.release_on_behalf_of(waiting)
        raise
    result: Any = await trio.lowlevel.wait_task_rescheduled(abort)
    return result  # type: ignore[no-any-return]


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

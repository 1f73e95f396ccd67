"""Task supervision, so that an unexpected error is reported and ends only its task, not the node."""

from collections.abc import Awaitable, Callable, Mapping, Sequence
from functools import partial
from typing import Any

import msgspec
import trio

FIRST_PAUSE_SECONDS = 0.1
LONGEST_PAUSE_SECONDS = 60.0

Emit = Callable[[object], None]


class TaskFailed(msgspec.Struct, frozen=True, kw_only=True):
    """The event that a task ended with an unexpected error. The error carries the traceback."""

    task: str
    error: Exception


async def run_isolated(work: Callable[[], Awaitable[object]], *, task: str, emit: Emit) -> bool:
    """Runs `work`, and returns whether it succeeded. An error is emitted as TaskFailed; cancellation propagates."""
    failed: list[Exception] = []
    try:
        await work()
    except* Exception as errors:  # noqa: BLE001 - any error; a Cancelled in the same group is raised again
        failed.append(errors)
    finally:
        # Emit outside `except*`, which would wrap an exception from `emit`. The simulator raises one to end its run.
        for error in failed:
            emit(TaskFailed(task=task, error=_unwrap(error)))
    return not failed


async def keep_running(work: Callable[[], Awaitable[object]], *, task: str, emit: Emit) -> None:
    """Runs `work` until it returns or is cancelled, restarting it with exponential backoff after each error."""
    pause = FIRST_PAUSE_SECONDS
    while True:
        began = trio.current_time()
        if await run_isolated(work, task=task, emit=emit):
            return
        if trio.current_time() - began > LONGEST_PAUSE_SECONDS:
            pause = FIRST_PAUSE_SECONDS
        await trio.sleep(pause)
        pause = min(2 * pause, LONGEST_PAUSE_SECONDS)


async def keep_all_running(
    services: Mapping[str, Callable[[], Awaitable[object]]], emit: Emit
) -> None:
    """Runs the named services concurrently, and restarts each one independently if it fails."""
    async with trio.open_nursery() as nursery:
        for name, service in services.items():
            nursery.start_soon(partial(keep_running, service, task=name, emit=emit))


async def run_together(*jobs: Callable[[], Awaitable[object]]) -> None:
    """Runs the jobs concurrently. The first failure cancels the others, and is raised without an exception group."""
    if len(jobs) == 1:
        await jobs[0]()
        return
    try:
        async with trio.open_nursery() as nursery:
            for job in jobs:
                nursery.start_soon(job)
    except BaseExceptionGroup as group:
        error = _first_error(group)
        if error is None:
            raise
    else:
        return
    # Neither the group nor this frame may stay attached to the error. That cycle would keep the buffers in the frames
    # of its traceback until the next full run of the garbage collector.
    try:
        raise error from None
    finally:
        del error


async def run_for_each[T](
    items: Sequence[T], work: Callable[[T], Awaitable[None]], at_once: int
) -> None:
    """Calls `work` for every item, `at_once` at a time. It fails like run_together."""
    left = iter(items)

    async def work_through() -> None:
        for item in left:
            await work(item)

    workers = [work_through] * min(len(items), at_once)
    await run_together(*workers)


class Background:
    """A nursery for work that outlives its request. An error in one task does not affect the others."""

    def __init__(self, nursery: trio.Nursery, emit: Emit) -> None:
        self._nursery = nursery
        self._emit = emit

    def start_soon(self, work: Callable[..., Awaitable[object]], *args: Any) -> None:
        """Starts a task like trio.Nursery.start_soon, but emits its error instead of propagating it."""
        name = work.__qualname__
        self._nursery.start_soon(
            partial(run_isolated, partial(work, *args), task=name, emit=self._emit)
        )


class Ticker:
    """A timer whose task exists only while it has work, so that an idle process is not woken.

    After `start`, it calls `tick` with Trio's time every `seconds`, until that returns False or raises an error.
    """

    def __init__(self, nursery: Background, seconds: float, tick: Callable[[float], bool]) -> None:
        self._nursery = nursery
        self._seconds = seconds
        self._tick = tick
        self._is_running = False

    def start(self) -> None:
        """Starts the timer, unless it is running."""
        if not self._is_running:
            self._is_running = True
            self._nursery.start_soon(self._run)

    async def _run(self) -> None:
        try:
            while self._is_running:
                await trio.sleep(self._seconds)
                self._is_running = self._tick(trio.current_time())
        finally:
            self._is_running = False


def _unwrap(error: Exception) -> Exception:
    """Returns the only error of an exception group, or the group itself if it has several."""
    while isinstance(error, ExceptionGroup) and len(error.exceptions) == 1:
        error = error.exceptions[0]
    return error


def _first_error(group: BaseExceptionGroup[BaseException]) -> BaseException | None:
    """Returns the first exception at any depth of a group that is not a cancellation, or None."""
    for error in group.exceptions:
        if isinstance(error, BaseExceptionGroup):
            nested = _first_error(error)
            if nested is not None:
                return nested
        elif not isinstance(error, trio.Cancelled):
            return error
    return None

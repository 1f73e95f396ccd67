"""Runs tasks so that an unexpected error ends one task and not the node. The error is reported."""

from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from typing import Any

import msgspec
import trio

FIRST_PAUSE_SECONDS = 0.1
LONGEST_PAUSE_SECONDS = 60.0

Emit = Callable[[object], None]


class TaskFailed(msgspec.Struct, frozen=True, kw_only=True):
    """Event: a task ended with an unexpected error, which has the traceback."""

    task: str
    error: Exception


async def run_isolated(work: Callable[[], Awaitable[object]], *, task: str, emit: Emit) -> bool:
    """Run `work`, and emit its error instead of raising it.

    Returns whether there was none. A cancellation passes through.
    """
    failed: list[Exception] = []
    try:
        await work()
    except* Exception as errors:  # noqa: BLE001 - any error; a Cancelled in the same group is raised again
        failed.append(errors)
    finally:
        # Not in the `except*` above, which would wrap an error of `emit`: the simulator ends its run by one.
        for error in failed:
            emit(TaskFailed(task=task, error=_unwrap(error)))
    return not failed


async def keep_running(work: Callable[[], Awaitable[object]], *, task: str, emit: Emit) -> None:
    """Run `work` until it returns or is cancelled.

    After an error, start it again after a pause that doubles each time.
    """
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
    """Run named services at the same time until cancelled. An error in one ends no other."""
    async with trio.open_nursery() as nursery:
        for name, service in services.items():
            nursery.start_soon(partial(keep_running, service, task=name, emit=emit))


async def run_together(*jobs: Callable[[], Awaitable[None]]) -> None:
    """Run all jobs side by side; the first that fails ends the others.

    Its error is raised as itself, not wrapped in a group.
    """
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
        raise error from None


class Background:
    """A nursery for work that outlives its request. An error in one task ends no other."""

    def __init__(self, nursery: trio.Nursery, emit: Emit) -> None:
        self._nursery, self._emit = nursery, emit

    def start_soon(self, work: Callable[..., Awaitable[object]], *args: Any) -> None:
        """See trio.Nursery."""
        name = work.__qualname__
        self._nursery.start_soon(
            partial(run_isolated, partial(work, *args), task=name, emit=self._emit)
        )


def _unwrap(error: Exception) -> Exception:
    """The single error of a group; a group of several stays."""
    while isinstance(error, ExceptionGroup) and len(error.exceptions) == 1:
        error = error.exceptions[0]
    return error


def _first_error(group: BaseExceptionGroup[BaseException]) -> BaseException | None:
    for error in group.exceptions:
        if isinstance(error, BaseExceptionGroup):
            found = _first_error(error)
        else:
            found = None if isinstance(error, trio.Cancelled) else error
        if found is not None:
            return found
    return None

"""Runs blocking work in a limited number of threads, for the paths on which `trio.to_thread` costs too much.

A thread takes the next job without a round trip to the event loop, and results that arrive together wake the loop once.
Unlike with `trio.to_thread`, the work gets no context variables, and cannot use `trio.from_thread`.
"""

import threading
from collections import OrderedDict
from collections.abc import Callable
from contextlib import suppress

import attrs
import outcome
import trio

from cluster.base.threads import LoopCalls, loop_calls

# How a pool without any thread waits for one that another pool of the process returns to Trio's cache.
_RETRIES = 50
_RETRY_SECONDS = 0.02


@attrs.define(eq=False)
class _Job:
    """One call of `run`: the task that waits for the result, and the means to reach its event loop."""

    task: trio.lowlevel.Task | None  # None once it has stopped waiting
    loop: LoopCalls


class ThreadPool:
    """Up to `limit` threads from Trio's cache, which take jobs in the order of their arrival."""

    def __init__(self, limit: int) -> None:
        self._limit = limit
        self._unfinished: set[_Job] = set()
        self._idle = trio.lowlevel.ParkingLot()
        self._interruptions = 0
        self._lock = threading.Lock()  # for the next two; never held during a job
        self._queue = OrderedDict[_Job, Callable[[], object]]()
        self._threads = 0

    async def run[T](self, work: Callable[[], T], *, abandon_on_cancel: bool = False) -> T:
        """Returns the result of `work`, or raises its error. A cancellation withdraws work that has not begun.

        Raises RuntimeError or MemoryError if the pool has no thread, and gets none within a second.
        """
        await trio.lowlevel.checkpoint_if_cancelled()
        job = _Job(trio.lowlevel.current_task(), loop_calls())
        try:
            self._submit(job, work)
        except RuntimeError, MemoryError:
            if not await self._submit_again(job, work):
                raise

        def abort(_: object) -> trio.lowlevel.Abort:
            if not self._withdraw(job) and not abandon_on_cancel:
                return trio.lowlevel.Abort.FAILED
            job.task = None
            return trio.lowlevel.Abort.SUCCEEDED

        result: T = await trio.lowlevel.wait_task_rescheduled(abort)
        return result

    def interrupt(self, make_error: Callable[[], Exception]) -> None:
        """Makes all current calls of `run` raise an error. Work that has begun is left to finish."""
        self._interruptions += 1
        for job in tuple(self._unfinished):
            self._withdraw(job)
            _wake(job, outcome.Error(make_error()))

    async def wait_idle(self) -> None:
        """Waits until all work has ended, including abandoned work."""
        while self._unfinished:
            await self._idle.park()

    def _submit(self, job: _Job, work: Callable[[], object]) -> None:
        """Queues a job, and starts a thread unless the limit is reached.

        If no thread can be started, the job waits for a running one. The error is raised only if there is none.
        """
        self._unfinished.add(job)
        with self._lock:
            self._queue[job] = work
            if self._threads == self._limit:
                return
            self._threads += 1
        try:
            trio.lowlevel.start_thread_soon(self._run_jobs, lambda ended: ended.unwrap())
        except RuntimeError, MemoryError:
            with self._lock:
                self._threads -= 1
                has_threads = self._threads > 0
            if not has_threads and self._withdraw(job):
                raise

    async def _submit_again(self, job: _Job, work: Callable[[], object]) -> bool:
        """Retries `_submit` for a while, or until the pool is interrupted. Returns whether it has succeeded."""
        interruptions = self._interruptions
        for _ in range(_RETRIES):
            await trio.sleep(_RETRY_SECONDS)
            if self._interruptions != interruptions:
                break
            with suppress(RuntimeError, MemoryError):
                self._submit(job, work)
                return True
        return False

    def _withdraw(self, job: _Job) -> bool:
        """Removes a job unless a thread has taken it, and returns whether it did."""
        with self._lock:
            if self._queue.pop(job, None) is None:
                return False
        self._forget(job)
        return True

    def _run_jobs(self) -> None:
        """Runs queued jobs in a thread until there is none left, and hands each result to the event loop."""
        while True:
            with self._lock:
                if not self._queue:
                    self._threads -= 1
                    return
                job, work = self._queue.popitem(last=False)
            job.loop.soon(self._finish, job, outcome.capture(work))

    def _finish(self, job: _Job, result: outcome.Outcome[object]) -> None:
        """Delivers the result of a job, on the Trio thread."""
        self._forget(job)
        _wake(job, result)

    def _forget(self, job: _Job) -> None:
        """Stops counting a job as unfinished, and wakes `wait_idle` if it was the last."""
        self._unfinished.remove(job)
        if not self._unfinished and self._idle:
            self._idle.unpark_all()


def _wake(job: _Job, result: outcome.Outcome[object]) -> None:
    """Resumes the job's task with a result, unless it has stopped waiting."""
    if job.task is not None:
        task = job.task
        job.task = None
        trio.lowlevel.reschedule(task, result)

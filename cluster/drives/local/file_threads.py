"""Runs the file work of one drive in worker threads.

A system call on a dying disk may never return, and a thread cannot be stopped. So a caller can always stop waiting for
its thread. Each drive has its own limit of threads: threads that hang on one disk take none from other drives.
"""

import ctypes
import platform
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import TypeVar

import trio

from cluster.base.runtime import lacks_thread_or_memory
from cluster.drives.drive import DriveError
from cluster.drives.running import Brake, RunningCalls

_T = TypeVar("_T")
THREADS = 8  # of one drive: enough for a disk to sort its requests
_IOPRIO_SET = {"x86_64": 251, "aarch64": 30}.get(platform.machine())  # see ioprio_set(2)
_THIS_THREAD = (1, 0)
_LOWEST = 2 << 13 | 7  # of the best-effort class: the idle class could starve on a busy disk
_USUAL = 0
_libc = ctypes.CDLL(None)


class FileThreads:
    """Cancelling `run` returns at once; the thread goes on until its system call returns."""

    def __init__(self, brake: Brake | None = None) -> None:
        self._limiter = trio.CapacityLimiter(THREADS)
        self.running = RunningCalls(brake)
        self._waiting: set[trio.CancelScope] = set()
        self._failed = ""
        self._jobs: set[threading.Lock] = set()  # each is held while its job runs
        self._is_joined = False

    async def run(self, work: Callable[[], _T], *, may_take_long: bool = False) -> _T:
        """Run `work` in a thread.

        Raises its errors, and DriveError when the drive fails meanwhile or no thread can be started.

        `may_take_long`: the work makes many system calls, so its age does not show that the disk hangs.
        """

        def watched() -> _T:
            number = self.running.begin("a read, write or sync of a file")
            try:
                return work()
            finally:
                self.running.end(number)

        def job() -> _T:
            with (running := threading.Lock()):
                self._jobs.add(running)
                try:
                    if self._is_joined:
                        raise DriveError("the drive is closed")
                    return work() if may_take_long else watched()
                finally:
                    self._jobs.discard(running)

        with trio.CancelScope() as scope:
            if self._failed:
                raise DriveError(self._failed)
            self._waiting.add(scope)
            try:
                return await trio.to_thread.run_sync(
                    job, limiter=self._limiter, abandon_on_cancel=True
                )
            except (RuntimeError, MemoryError) as error:
                if lacks_thread_or_memory(error):
                    raise DriveError(f"the drive cannot be asked now: {error!r}") from error
                raise
            finally:
                self._waiting.discard(scope)
        raise DriveError(self._failed)

    def fail(self, reason: str) -> None:
        """End all waiting calls of `run` with DriveError, and all later ones."""
        self._failed = self._failed or reason
        for scope in tuple(self._waiting):
            scope.cancel()

    def join(self) -> None:
        """Wait until all jobs have ended, and let no other begin. Call it in a worker thread: it may hang."""
        self._is_joined = True
        for running in self._jobs.copy():
            with running:
                pass

    async def wait_idle(self) -> None:
        """Wait until no thread runs, abandoned ones included. Nothing can be run afterwards."""
        for _ in range(THREADS):
            await self._limiter.acquire_on_behalf_of(object())


@contextmanager
def low_priority() -> Iterator[None]:
    """Let the disk serve other threads first. Has no effect where the kernel's I/O scheduler knows no priorities."""
    if _IOPRIO_SET is None:
        yield
        return
    _libc.syscall(_IOPRIO_SET, *_THIS_THREAD, _LOWEST)
    try:
        yield
    finally:
        _libc.syscall(_IOPRIO_SET, *_THIS_THREAD, _USUAL)

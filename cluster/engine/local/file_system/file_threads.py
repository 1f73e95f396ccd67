"""Runs the file I/O of one drive in worker threads.

A system call on a failing disk may never return, and a thread cannot be killed, so callers can always abandon their
thread. Each drive has its own thread limit, so a hung disk cannot starve the other drives.
"""

import ctypes
import platform
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from cluster.base.runtime import lacks_thread_or_memory
from cluster.base.thread_pool import ThreadPool
from cluster.drives.drive import DriveError
from cluster.engine.running_calls import DiskFaultInjector, RunningCalls

THREADS = 8  # per drive; enough queue depth for a disk to reorder requests
_IOPRIO_SET = {"x86_64": 251, "aarch64": 30}.get(platform.machine())  # see ioprio_set(2)
_THIS_THREAD = (1, 0)
_LOWEST = 2 << 13 | 7  # best-effort class, since the idle class could starve on a busy disk
_USUAL = 0
_CLOSED = "the drive is closed"
_libc = ctypes.CDLL(None)


class FileThreads:
    """The worker threads of one drive. A cancelled `run` returns at once and leaves its thread to finish."""

    def __init__(self, injector: DiskFaultInjector | None = None, limit: int = THREADS) -> None:
        self._pool = ThreadPool(limit)
        self.running = RunningCalls(injector)
        self._failed = ""
        self._jobs: set[threading.Lock] = set()  # each is held while its job runs
        self._is_joined = False

    async def run[T](self, work: Callable[[], T], *, may_take_long: bool = False) -> T:
        """Runs `work` in a thread, and returns its result or raises its error.

        `may_take_long` exempts work that makes many system calls from hang detection. Raises DriveError if the drive
        has failed or is closed, or if no thread could be started.
        """

        def watched() -> T:
            """Runs the work while it is registered for the detection of hung calls."""
            number = self.running.begin("a read, write or sync of a file")
            try:
                return work()
            finally:
                self.running.end(number)

        def job() -> T:
            """Runs the work while holding a lock, for which `join` can wait."""
            running = threading.Lock()
            with running:
                self._jobs.add(running)
                try:
                    if self._is_joined:
                        raise DriveError(_CLOSED)
                    return work() if may_take_long else watched()
                finally:
                    self._jobs.discard(running)

        if self._failed:
            raise DriveError(self._failed)
        try:
            return await self._pool.run(job, abandon_on_cancel=True)
        except (RuntimeError, MemoryError) as error:
            if lacks_thread_or_memory(error):
                raise DriveError(f"no thread is available for the drive: {error!r}") from error
            raise

    def fail(self, reason: str) -> None:
        """Makes all current and future calls of `run` raise DriveError."""
        self._failed = self._failed or reason
        self.interrupt(self._failed)

    def interrupt(self, reason: str) -> None:
        """Makes the current calls of `run` raise DriveError."""
        self._pool.interrupt(lambda: DriveError(reason))

    def join(self) -> None:
        """Waits for all jobs to end and rejects new ones. This can hang, so call it from a worker thread."""
        self._is_joined = True
        for running in self._jobs.copy():
            with running:
                pass

    async def wait_idle(self) -> None:
        """Waits until no thread is running, including abandoned ones. No work can be run afterwards."""
        self._failed = self._failed or _CLOSED
        await self._pool.wait_idle()


@contextmanager
def low_priority() -> Iterator[None]:
    """Lowers this thread's I/O priority within the block. It has no effect if the I/O scheduler ignores priorities."""
    if _IOPRIO_SET is None:
        yield
        return
    _libc.syscall(_IOPRIO_SET, *_THIS_THREAD, _LOWEST)
    try:
        yield
    finally:
        _libc.syscall(_IOPRIO_SET, *_THIS_THREAD, _USUAL)

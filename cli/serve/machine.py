"""Implements cluster.base.runtime on this machine, and adapts the process: heaps, files, garbage collector."""

import ctypes
import gc
import io
import os
import random
import resource
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import TypeVar

import trio

from cluster.base.errors import OverloadedError
from cluster.base.runtime import lacks_thread_or_memory

_T = TypeVar("_T")
_THREADS = 8  # mostly for work that needs the processor: drives have their own threads
_MOST_IO_THREADS = 64  # with those that were abandoned on disks that hang
_CALLS_SHOWN = 6
_RANDOM_BYTES = 4096
_M_TRIM_THRESHOLD, _M_MMAP_THRESHOLD, _M_ARENA_MAX = -1, -3, -8  # <malloc.h>
_FILES_OF_A_DRIVE = 32  # for its threads, reopening its index, and the shards of some uploads


def share_heaps() -> None:
    """Lets all threads allocate from two heaps, if the C library is glibc. Must be called before threads start.

    By default each thread has a heap of its own, which never shrinks below its peak: that costs a fifth of the node's
    memory. And a heap gives free memory back at once. Each chunk of a PUT then had to get it again, page by page.
    """
    mallopt = getattr(ctypes.CDLL(None), "mallopt", None)
    if mallopt is not None:
        mallopt(_M_ARENA_MAX, 2)
        mallopt(_M_TRIM_THRESHOLD, 8 << 20)
        mallopt(_M_MMAP_THRESHOLD, 1 << 20)


def wake_threads_gently() -> None:
    """Lets this thread, and those that it starts, keep their cores when they wake another one (SCHED_BATCH).

    By default the thread that wakes up takes the core at once, finds that the other one has the interpreter's lock, and
    sleeps again. The node's share of the processors stays the same, and so does a policy that the operator has chosen.
    """
    with suppress(OSError):  # a sandbox may forbid it
        if os.sched_getscheduler(0) == os.SCHED_OTHER:
            os.sched_setscheduler(0, os.SCHED_BATCH, os.sched_param(0))


def allow_many_files() -> None:
    """Raises the limit of open files and sockets as far as this user may: most systems start with 1,024."""
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))


def files_for_clients(drives: int) -> int:
    """Computes how many connections leave enough files for the drives, which are open already."""
    limit, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    free = limit - len(list(Path("/proc/self/fd").iterdir()))
    return max(1, free - min(free // 2, drives * _FILES_OF_A_DRIVE))


def calm_collector() -> None:
    """Runs the cycle collector less often, and never over the modules that are loaded already.

    A page of a listing makes thousands of objects without any cycle, and took a fifth longer when the collector ran
    after each few hundred. It holds up all requests, a millisecond for each thousand objects that it looks at.
    """
    gc.collect()
    gc.freeze()
    gc.set_threshold(10_000, 5, 20)


def hold_standard_streams() -> None:
    """Opens /dev/null in place of closed standard streams.

    Otherwise the next files get their numbers, and a library that prints would write into the index of a drive.
    """
    while (fd := os.open(os.devnull, os.O_RDWR)) <= 2:
        pass
    os.close(fd)


@contextmanager
def deadline(seconds: float, last_words: Callable[[], None]) -> Iterator[None]:
    """Ends the process with status 1 if the block takes longer, for example because a thread hangs in the kernel.

    Every acknowledged write is durable, and the next start recovers as after a crash.
    """

    def end() -> None:
        try:
            last_words()
        finally:
            os._exit(1)

    timer = threading.Timer(seconds, end)
    timer.daemon = True
    timer.start()
    try:
        yield
    finally:
        timer.cancel()


def waiting_tasks(task: trio.lowlevel.Task) -> list[str]:
    """Lists the tasks below this one by the calls in which they wait, the innermost last. Any thread may ask."""
    found = []
    for nursery in list(task.child_nurseries):
        for child in list(nursery.child_tasks):
            found += waiting_tasks(child)
    if not found:
        frames = [(frame.f_code.co_name, line) for frame, line in task.iter_await_frames()]
        found = [" > ".join(f"{name}:{line}" for name, line in frames[-_CALLS_SHOWN:])]
    return found


class BufferedRandom(random.SystemRandom):
    """Draws the system's random bytes many at a time. For any thread, but not for both sides of a fork.

    Each write needs an id or two, and each system call lets other threads take the interpreter's lock.
    """

    def __init__(self) -> None:
        super().__init__()
        self._unused = io.BytesIO()

    def randbytes(self, n: int) -> bytes:
        """See random.Random."""
        while len(drawn := self._unused.read(n)) < n:
            self._unused = io.BytesIO(os.urandom(max(n, _RANDOM_BYTES)))
        return drawn


def system_ms() -> int:
    """Returns the milliseconds since 1970 by the system's wall clock."""
    return time.time_ns() // 1_000_000


def boot_time_ns() -> int:
    """Returns when the machine has booted, in nanoseconds since 1970 by the wall clock as it is now."""
    return time.time_ns() - time.clock_gettime_ns(time.CLOCK_BOOTTIME)


def trio_clock_offset() -> float:
    """Returns the seconds to add to Trio's clock, which starts at random in each process, to get the machine's."""
    return time.monotonic() - trio.current_time()


class Machine:
    """Implements cluster.base.runtime.Runtime with the real clock, randomness and threads."""

    def __init__(self, listener: Callable[[object], None], boot_ns: int | None = None) -> None:
        """`boot_ns`: the origin of the steady clock; by default `boot_time_ns()` of now."""
        self.rng: random.Random = BufferedRandom()
        self._listener = listener
        self._threads = trio.CapacityLimiter(_THREADS)
        self._io_callers = trio.CapacityLimiter(_THREADS)
        self._io_threads = trio.CapacityLimiter(_MOST_IO_THREADS)
        self._boot_ns = boot_time_ns() if boot_ns is None else boot_ns
        self.clock_error_ms = 0  # `storectl chaos` adds this to the wall clock

    def wall_ms(self) -> int:
        """See Runtime."""
        return system_ms() + self.clock_error_ms

    def steady_ms(self) -> int:
        """See Runtime. Unlike the monotonic clock, CLOCK_BOOTTIME counts the time in which the machine is suspended."""
        return (self._boot_ns + time.clock_gettime_ns(time.CLOCK_BOOTTIME)) // 1_000_000

    async def offload(self, work: Callable[[], _T]) -> _T:
        """See Runtime."""
        return await _run(work, self._threads)

    async def offload_io(self, work: Callable[[], _T]) -> _T:
        """See Runtime."""
        # Only callers that still wait count against the pool: threads that hang must not delay reads of other disks.
        try:
            self._io_callers.acquire_nowait()
        except trio.WouldBlock:
            await self._io_callers.acquire()
        try:
            return await _run(work, self._io_threads, abandon_on_cancel=True)
        finally:
            self._io_callers.release()

    def emit(self, event: object) -> None:
        """See Runtime."""
        self._listener(event)

    def now(self) -> float:
        """Returns the seconds since 1970."""
        return time.time() + self.clock_error_ms / 1000


async def _run(
    work: Callable[[], _T], limiter: trio.CapacityLimiter, *, abandon_on_cancel: bool = False
) -> _T:
    try:
        return await trio.to_thread.run_sync(
            work, limiter=limiter, abandon_on_cancel=abandon_on_cancel
        )
    except (RuntimeError, MemoryError) as error:
        if lacks_thread_or_memory(error):
            raise OverloadedError(f"the machine is at its limits: {error!r}") from error
        raise

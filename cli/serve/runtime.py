"""The production Runtime, and process tuning: malloc, scheduling, file limits and the garbage collector."""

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

import trio

from cluster.base.capacity import memory_share, working_memory_bytes
from cluster.base.errors import OverloadedError
from cluster.base.runtime import lacks_thread_or_memory
from cluster.base.thread_pool import ThreadPool

_THREADS = 8  # mostly for CPU-bound work; drives have their own threads
_CALLS_SHOWN = 6
_RANDOM_BYTES = 4096
# The parameters of mallopt, from <malloc.h>.
_M_TRIM_THRESHOLD = -1
_M_MMAP_THRESHOLD = -3
_M_ARENA_MAX = -8
_RETAINING_BYTES = 128 << 20  # the least working memory with which malloc may retain freed blocks
_FILES_PER_DRIVE = 32  # for its threads, reopening its index, and the shards of some uploads


def tune_malloc() -> None:
    """Limits glibc's malloc to two arenas, and makes it retain freed memory. Call it before any thread starts.

    By default each thread gets its own arena, which never shrinks below its peak and costs a fifth of the node's
    memory. By default malloc also returns large blocks to the kernel at once, so every chunk of a PUT would fault its
    pages in again. A node that has hardly any memory to spare accepts that cost.
    """
    mallopt = getattr(ctypes.CDLL(None), "mallopt", None)
    if mallopt is None:
        return
    mallopt(_M_ARENA_MAX, 2)
    if working_memory_bytes() < _RETAINING_BYTES:
        mallopt(_M_TRIM_THRESHOLD, 128 << 10)
        mallopt(_M_MMAP_THRESHOLD, 64 << 10)
    else:
        mallopt(_M_TRIM_THRESHOLD, 8 << 20)
        mallopt(_M_MMAP_THRESHOLD, 1 << 20)


def use_batch_scheduling() -> None:
    """Selects SCHED_BATCH, so that waking a thread does not preempt the waker. New threads inherit the policy.

    By default a woken thread takes the core at once, finds the GIL held, and goes back to sleep. The node's CPU share
    does not change, and a policy that the operator has chosen is left alone.
    """
    with suppress(OSError):  # a sandbox may forbid it
        if os.sched_getscheduler(0) == os.SCHED_OTHER:
            os.sched_setscheduler(0, os.SCHED_BATCH, os.sched_param(0))


def raise_open_file_limit() -> None:
    """Raises the soft limit on open files, which is usually 1,024, to the hard limit."""
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))


def files_for_clients(drives: int) -> int:
    """Returns how many client connections leave enough file descriptors for the drives, which must be open already."""
    limit, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    free = limit - len(list(Path("/proc/self/fd").iterdir()))
    return max(1, free - min(free // 2, drives * _FILES_PER_DRIVE))


def tune_garbage_collector() -> None:
    """Makes the cyclic garbage collector run less often, and excludes all existing objects from it.

    A page of a listing allocates thousands of objects without cycles, and takes a fifth longer with the default
    thresholds. A collection pauses all requests for about a millisecond per thousand objects.

    With little memory, it runs in full soon instead, because libraries leave cycles that hold the buffers of closed
    connections.
    """
    gc.collect()
    gc.freeze()
    if memory_share() < 1:
        gc.set_threshold(1000, 1, 1)
    else:
        gc.set_threshold(10_000, 5, 20)


@contextmanager
def deadline(seconds: float, before_exit: Callable[[], None]) -> Iterator[None]:
    """Exits with status 1 if the block takes longer than `seconds`, for example because a thread hangs in the kernel.

    This is safe: every acknowledged write is durable, and the next start recovers as it does after a crash.
    """

    def end() -> None:
        try:
            before_exit()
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
    """Returns the await stack of each leaf task under this one, innermost call last. Callable from any thread."""
    stacks = []
    for nursery in list(task.child_nurseries):
        for child in list(nursery.child_tasks):
            stacks += waiting_tasks(child)
    if not stacks:
        frames = [(frame.f_code.co_name, line) for frame, line in task.iter_await_frames()]
        stacks = [" > ".join(f"{name}:{line}" for name, line in frames[-_CALLS_SHOWN:])]
    return stacks


class BufferedRandom(random.SystemRandom):
    """A SystemRandom that reads random bytes in batches. It is thread-safe, but must not be shared across a fork.

    Every write needs an id or two, and a system call for each would release the GIL.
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
    """Returns the boot time in nanoseconds since 1970, according to the current wall clock."""
    return time.time_ns() - time.clock_gettime_ns(time.CLOCK_BOOTTIME)


def trio_clock_offset() -> float:
    """Returns the seconds to add to Trio's clock, which has a random offset per process, to get `time.monotonic`."""
    return time.monotonic() - trio.current_time()


class SystemRuntime:
    """The Runtime with the real clocks, randomness and threads."""

    def __init__(self, listener: Callable[[object], None], boot_ns: int | None = None) -> None:
        """`boot_ns` is the origin of the steady clock. It defaults to `boot_time_ns()`."""
        self.rng: random.Random = BufferedRandom()
        self._listener = listener
        self._threads = ThreadPool(_THREADS)
        self._boot_ns = boot_time_ns() if boot_ns is None else boot_ns
        self.clock_error_ms = 0  # `storectl chaos` adds this to the wall clock

    def wall_ms(self) -> int:
        """See Runtime."""
        return system_ms() + self.clock_error_ms

    def steady_ms(self) -> int:
        """See Runtime. Unlike the monotonic clock, CLOCK_BOOTTIME counts the time in which the machine is suspended."""
        return (self._boot_ns + time.clock_gettime_ns(time.CLOCK_BOOTTIME)) // 1_000_000

    async def offload[T](self, work: Callable[[], T]) -> T:
        """See Runtime."""
        try:
            return await self._threads.run(work)
        except (RuntimeError, MemoryError) as error:
            if lacks_thread_or_memory(error):
                raise OverloadedError(f"the machine is at its limits: {error!r}") from error
            raise

    def emit(self, event: object) -> None:
        """See Runtime."""
        self._listener(event)

    def now(self) -> float:
        """Returns the seconds since 1970."""
        return time.time() + self.clock_error_ms / 1000

"""The runtime interface, which provides clocks, randomness, worker threads and events.

The real implementation is created in cli.serve. The simulator's has virtual time and a seeded Random, and runs
offloaded work inline. Protocol code reads clocks and starts threads only through this interface.
"""

from collections.abc import Awaitable, Callable
from random import Random
from typing import Protocol


def lacks_thread_or_memory(error: Exception) -> bool:
    """Returns whether an error means that the process could not get a thread or memory, so a retry may succeed."""
    no_thread = isinstance(error, RuntimeError) and "start new thread" in str(error)
    return no_thread or isinstance(error, MemoryError)


class Runtime(Protocol):
    """The services of the operating system that protocol code may use."""

    @property
    def rng(self) -> Random:
        """The source of random numbers: SystemRandom, or a seeded Random in the simulator."""
        ...

    def wall_ms(self) -> int:
        """Returns the wall clock in milliseconds of Unix time. It may jump."""
        ...

    def steady_ms(self) -> int:
        """Returns the wall clock at process start plus the milliseconds elapsed since then. It never jumps."""
        ...

    def offload[T](self, work: Callable[[], T]) -> Awaitable[T]:
        """Runs CPU-bound work, or file I/O outside the open drives, in a worker thread.

        Raises:
            OverloadedError: No thread or no memory is available.
        """
        ...

    def emit(self, event: object) -> None:
        """Publishes an event for logging, metrics and healing. It never blocks or raises."""
        ...

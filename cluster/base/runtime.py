"""Defines the interface to the machine: clocks, randomness, worker threads, events.

`cli.serve.node` makes the real one. The simulator's has virtual time and a seeded Random, and runs work in line. Protocol
code reads no clock and starts no thread except through this object.
"""

from collections.abc import Awaitable, Callable
from random import Random
from typing import Protocol, TypeVar

_T = TypeVar("_T")


def lacks_thread_or_memory(error: Exception) -> bool:
    """Whether work failed because the process could not get a thread or memory. A retry may succeed."""
    no_thread = isinstance(error, RuntimeError) and "start new thread" in str(error)
    return no_thread or isinstance(error, MemoryError)


class Runtime(Protocol):
    """All that protocol code may use of the machine."""

    @property
    def rng(self) -> Random:
        """Random numbers: SystemRandom, or seeded in the simulator."""
        ...

    def wall_ms(self) -> int:
        """Milliseconds since 1970 by the wall clock, which may jump."""
        ...

    def steady_ms(self) -> int:
        """The wall clock at the start of this process, plus the milliseconds that have passed since. It never jumps."""
        ...

    def offload(self, work: Callable[[], _T]) -> Awaitable[_T]:
        """Run CPU-bound work in a thread (in line in the simulator), or file work outside open drives.

        Raises OverloadedError if there is no thread or no memory for it.
        """
        ...

    def offload_io(self, work: Callable[[], _T]) -> Awaitable[_T]:
        """Run work that a hung disk may keep forever, in a thread. Other work never waits for these threads.

        Cancelling returns at once, and the thread goes on. Raises as `offload`.
        """
        ...

    def emit(self, event: object) -> None:
        """Publish an event for log, metrics and healing. Never blocks, never raises."""
        ...

"""Records which calls of a drive's threads are running: a system call on a dying disk may never return.

Threads record the beginning and the end of a call, without a time. The task that watches them has the clock.
"""

import enum
import errno
import itertools
import math
import os
import threading

# Counts for the time between two looks, which are about 10 seconds apart. After a longer time the whole process had
# stood still, for example in a suspended machine: that is no fault of a disk.
_LONGEST_STEP = 15.0
_SLOW_SECONDS = 0.2  # added to each call of a drive that pretends to be slow


class Brake:
    """Delays or fails the calls of a drive, when operators try out how the store bears a bad disk."""

    def __init__(self) -> None:
        self._order = (
            0.0,
            threading.Event(),
        )  # the delay, and what ends it early: threads read both at once
        self.fails_writes = False

    def set(self, seconds: float) -> None:
        """Delay each later call by so long; inf: until the next `set`, which also ends the present delays."""
        _, released = self._order
        self._order = (seconds, threading.Event())
        released.set()

    def hold(self) -> None:
        """Wait in a thread that is about to make a call."""
        seconds, released = self._order
        if seconds:
            released.wait(None if math.isinf(seconds) else seconds)

    def check_write(self) -> None:
        """Raise OSError (EIO) in a thread that is about to write, if writes are to fail."""
        if self.fails_writes:
            raise OSError(errno.EIO, os.strerror(errno.EIO))


class RunningCalls:
    """`begin` and `end` are for threads, `oldest` is for the one task that watches them."""

    def __init__(self, brake: Brake | None = None) -> None:
        self.brake = brake or Brake()
        self._numbers = itertools.count()
        self._calls: dict[int, str] = {}  # changed by threads: copy it before iterating
        self._ages: dict[int, float] = {}  # seconds since `oldest` first found each call
        self._looked_at = 0.0

    def begin(self, what: str) -> int:
        """Record that a call begins; `what` describes it for people. Returns its number, for `end`."""
        number = next(self._numbers)
        self._calls[number] = what
        self.brake.hold()
        return number

    def end(self, number: int) -> None:
        """Record that the call has returned."""
        del self._calls[number]

    @property
    def count(self) -> int:
        """How many calls are running."""
        return len(self._calls)

    def oldest(self, now: float) -> tuple[float, str]:
        """The age in seconds of the oldest call, and its description.

        The age counts from the first `oldest` that finds the call.
        """
        step, self._looked_at = min(now - self._looked_at, _LONGEST_STEP), now
        calls = self._calls.copy()
        seen = self._ages
        self._ages = {number: seen[number] + step if number in seen else 0.0 for number in calls}
        if not calls:
            return 0.0, ""
        oldest = min(calls)
        return self._ages[oldest], calls[oldest]


class PretendedFault(enum.Enum):
    """What `storectl chaos drive` can do to a drive of a running node."""

    NONE = "none"
    HANG = "hang"  # no call returns
    SLOW = "slow"
    FULL = "full"
    ERRORS = "errors"  # every commit fails with EIO, and so does opening the drive


def apply_pretended_fault(brake: Brake, fault: PretendedFault) -> None:
    """Set the delay and the errors of a drive's calls."""
    delays = {PretendedFault.HANG: math.inf, PretendedFault.SLOW: _SLOW_SECONDS}
    brake.fails_writes = fault is PretendedFault.ERRORS
    brake.set(delays.get(fault, 0.0))

"""Tracks the system calls in progress on a drive, in order to detect calls that hang on a failing disk.

Threads record the start and end of a call. The task that polls them measures the age of calls that have not ended.
"""

import enum
import errno
import itertools
import math
import os
import threading
import time

from cluster.base.meters import HistogramMeter

# The most that one polling interval (normally up to 10 seconds) adds to the age of a call. A longer interval means
# that the whole process was paused, as in a suspended machine, which is not the disk's fault.
_MAX_POLL_SECONDS = 15.0
_SLOW_SECONDS = 0.2  # latency added to each call by the SLOW fault
_KINDS = {"a commit": "commit", "a read of the index": "index_read"}  # all other calls are "file"

DRIVE_CALL_SECONDS = HistogramMeter(
    "drive_call_duration_seconds",
    "The duration of calls to a disk: a `commit` with its fsync, an `index_read`, or I/O on a shard's `file`.",
    "drive",
    "call",
)


class DiskFaultInjector:
    """A fault injector that delays or fails the system calls of a drive."""

    def __init__(self) -> None:
        # The delay and the event that ends it, in one tuple so that threads read both atomically.
        self._delay = (0.0, threading.Event())
        self.fails_writes = False

    def set(self, seconds: float) -> None:
        """Delays each later call by `seconds`, which may be infinite, and releases the calls now being delayed."""
        _, released = self._delay
        self._delay = (seconds, threading.Event())
        released.set()

    @property
    def seconds(self) -> float:
        """The delay of each call."""
        return self._delay[0]

    @property
    def delays_calls(self) -> bool:
        """Whether calls are being delayed."""
        return bool(self._delay[0])

    def hold(self) -> None:
        """Blocks the calling thread for the configured delay."""
        seconds, released = self._delay
        if seconds:
            released.wait(None if math.isinf(seconds) else seconds)

    def check_write(self) -> None:
        """Raises OSError (EIO) if write errors are being injected."""
        if self.fails_writes:
            raise OSError(errno.EIO, os.strerror(errno.EIO))


class RunningCalls:
    """The calls in progress on one drive. Threads call `begin` and `end`, and a single task polls `oldest`."""

    def __init__(self, injector: DiskFaultInjector | None = None) -> None:
        self.injector = injector or DiskFaultInjector()
        self.drive = ""  # the label of DRIVE_CALL_SECONDS; calls are not timed without one
        self._numbers = itertools.count()
        self._calls: dict[int, tuple[str, float]] = {}  # changed by threads: iterate over a copy
        self._ages: dict[int, float] = {}  # in seconds, at the last call of `oldest`
        self._polled_at = 0.0

    def begin(self, what: str) -> int:
        """Records the start of a call, and returns the number to pass to `end`. `what` is used in error messages."""
        number = next(self._numbers)
        self._calls[number] = what, time.perf_counter()  # noqa: TID251 - threads have no Trio clock
        self.injector.hold()
        return number

    def end(self, number: int) -> None:
        """Records that the call has returned."""
        what, begun = self._calls.pop(number)
        if self.drive:
            seconds = time.perf_counter() - begun  # noqa: TID251 - as above
            DRIVE_CALL_SECONDS.observe(seconds, (self.drive, _KINDS.get(what, "file")))

    @property
    def count(self) -> int:
        """The number of calls in progress."""
        return len(self._calls)

    def oldest(self, now: float, unseen_seconds: float = 0.0) -> tuple[float, str]:
        """Returns the age in seconds and the description of the oldest call in progress.

        Of the time before the first poll that saw the call, at most `unseen_seconds` count.
        """
        step = min(now - self._polled_at, _MAX_POLL_SECONDS)
        self._polled_at = now
        calls = self._calls.copy()
        ages = self._ages
        self._ages = {}
        for number, (_, begun) in calls.items():
            if number in ages:
                self._ages[number] = ages[number] + step
            else:
                seconds = time.perf_counter() - begun  # noqa: TID251 - as above
                self._ages[number] = min(seconds, unseen_seconds)
        if not calls:
            return 0.0, ""
        oldest = min(calls)
        return self._ages[oldest], calls[oldest][0]


class InjectedDiskFault(enum.Enum):
    """A disk fault that `storectl chaos drive` can inject into a running node."""

    NONE = "none"
    HANG = "hang"  # no call returns
    SLOW = "slow"
    FULL = "full"
    ERRORS = "errors"  # every commit fails with EIO, and so does opening the drive


def inject_disk_fault(injector: DiskFaultInjector, fault: InjectedDiskFault) -> None:
    """Configures the delay and the errors that are injected into a drive's system calls."""
    delays = {InjectedDiskFault.HANG: math.inf, InjectedDiskFault.SLOW: _SLOW_SECONDS}
    injector.fails_writes = fault is InjectedDiskFault.ERRORS
    injector.set(delays.get(fault, 0.0))

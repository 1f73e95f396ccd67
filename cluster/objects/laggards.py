"""Tells a drive that is far slower than the others from one that is merely busy (ADR 102). Performs no I/O.

A drive is never compared with a fixed time, only with the other drives of the same writes. The measure is the time for
which it was busy. Latency would mislead, because under load the whole queue forms at the slowest drive, however small
the difference is (Denning and Buzen, "The Operational Analysis of Queueing Network Models", 1978).

A drive that has lagged for long enough is entered into the table of slow drives. Writes then leave it out if they can,
apart from an occasional trial. Times are in seconds on a monotonic clock.
"""

from collections.abc import Sequence
from typing import NamedTuple

from cluster.base.ids import DriveId
from cluster.drives.slow_drives import DriveAccess, SlowDrives
from cluster.layout.position_set import NO_POSITIONS, PositionSet

# A drive may always take this much longer than the others. The second value applies if a body needs a weaker code to do
# without it, so that one machine with slower disks does not cost all objects their redundancy.
_SLACK_SECONDS = 0.05
_COSTLY_SLACK_SECONDS = 2.0
# Distance explains a round trip up to this long, which reaches the other side of the earth. The rest is spent in the
# queues of a slow node or link, and must not excuse its drives.
_LONGEST_ROUND_TRIP_SECONDS = 0.3
_LEAK = 0.25  # the seconds of lag that are forgiven in each second without any


class BusyClock:
    """A stopwatch that runs while at least one operation is in progress."""

    __slots__ = ("_seconds", "_since", "ended_at", "running")

    def __init__(self) -> None:
        self.running = 0
        self.ended_at = 0.0  # of the last operation, or of the last pause
        self._seconds = self._since = 0.0

    def begin(self, now: float) -> None:
        """Records the start of an operation."""
        if not self.running:
            self._since = self.ended_at = now
        self.running += 1

    def end(self, now: float) -> None:
        """Records the end of an operation."""
        self.running -= 1
        self.ended_at = now
        if not self.running:
            self._seconds += now - self._since

    def read(self, now: float) -> float:
        """Returns the total busy time."""
        return self._seconds + (now - self._since if self.running else 0.0)


class BusyTime(NamedTuple):
    """How long the drive at one position was busy, and by what factor that may exceed the times of the others."""

    seconds: float
    position: int
    round_trip: float  # see Drive.cost
    factor: float

    def find_limit(self, usual: float) -> float:
        """Returns for how many seconds the drive may be busy, if the others were for `usual` seconds."""
        distance = min(self.round_trip, _LONGEST_ROUND_TRIP_SECONDS)
        return self.factor * (usual + distance)


def find_laggards(times: Sequence[BusyTime], *, fewest: int, needed: int) -> PositionSet:
    """Returns the positions that were far busier than each of the others.

    A drive of another node is a laggard only if some other remote drive is not. Otherwise the limit is the network as
    a whole, or this node's own link.

    Args:
        times: One entry for each drive of a write.
        fewest: How many drives must remain as the standard.
        needed: How many must remain for a body to keep the full code.
    """
    ordered = sorted(times)
    # Each pass takes the `count` least busy drives as the standard, and tests whether all others lag far behind.
    for count in range(fewest, len(ordered)):
        others = ordered[:count]
        slower = ordered[count:]
        has_slow_remote = any(time.round_trip for time in slower)
        if has_slow_remote and not any(time.round_trip for time in others):
            continue
        usual = others[-1].seconds
        slack = _SLACK_SECONDS if count >= needed else _COSTLY_SLACK_SECONDS
        if all(time.seconds > time.find_limit(usual) + slack for time in slower):
            return PositionSet.of(time.position for time in slower)
    return NO_POSITIONS


class _Lag(NamedTuple):
    """A leaky bucket of the time in which a drive was a laggard."""

    seconds: float
    lagged_at: float


class LagDetector:
    """Has shard writes avoid each drive that has been a laggard for `lag_seconds`."""

    def __init__(self, slow_drives: SlowDrives, lag_seconds: float) -> None:
        self._slow_drives = slow_drives
        self._lag_seconds = lag_seconds
        self._lags: dict[DriveId, _Lag] = {}

    def note_lag(self, drive: DriveId, seconds: float, now: float) -> bool:
        """Records that a drive has been a laggard for the last `seconds`. Returns whether writes begin to avoid it."""
        if self._slow_drives.prolong(drive, now):
            return False
        lag = seconds
        if earlier := self._lags.pop(drive, None):
            seconds_without_lag = now - seconds - earlier.lagged_at
            lag += max(0.0, earlier.seconds - _LEAK * seconds_without_lag)
        if lag < self._lag_seconds:
            self._lags[drive] = _Lag(lag, now)
            return False
        self._slow_drives.note_slow(DriveAccess.SHARD_WRITE, [drive], now)
        return True

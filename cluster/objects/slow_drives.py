"""Tells a drive that is far slower than the others from one that is merely busy (ADR 102). Performs no I/O.

A drive is never compared with a fixed time, only with the other drives of the same writes. The measure is the time for
which it was busy. Latency would mislead, because under load the whole queue forms at the slowest drive, however small
the difference is (Denning and Buzen, "The Operational Analysis of Queueing Network Models", 1978).

Each drive has a circuit breaker. While that is open, writes leave the drive out if they can, apart from an occasional
trial. Times are in seconds on a monotonic clock.
"""

import math
from collections.abc import Collection, Sequence
from typing import NamedTuple

import attrs

from cluster.base.ids import DriveId
from cluster.layout.position_set import NO_POSITIONS, PositionSet

# A drive may always take this much longer than the others. The second value applies if a body needs a weaker code to do
# without it, so that one machine with slower disks does not cost all objects their redundancy.
_SLACK_SECONDS = 0.05
_COSTLY_SLACK_SECONDS = 2.0
# Distance explains a round trip up to this long, which reaches the other side of the earth. The rest is spent in the
# queues of a slow node or link, and must not excuse its drives.
_LONGEST_ROUND_TRIP_SECONDS = 0.3
_LEAK = 0.25  # the seconds of lag that are forgiven in each second without any
_FIRST_HOLD_SECONDS = 2.0
_LONGEST_HOLD_SECONDS = 32.0
_BACKOFF = 4
_RELAPSE_SECONDS = 30.0  # a breaker that opens again within this time stays open for longer
_TRIAL_SHARE = 1 / 16  # of its time that a single client may lose to trials
_IDLE_SECONDS = 10.0  # a breaker closes if no write comes for its trial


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


@attrs.define
class _Breaker:
    lag: float = 0.0  # a leaky bucket of the time in which the drive was a laggard
    lagged_at: float = -math.inf
    hold: float = 0.0  # the seconds from the last opening to the first trial
    trial_at: float = 0.0  # when the next trial is due
    closes_at: float = -math.inf  # the breaker is open until then


class SlowDrives:
    """The circuit breakers of one process. A breaker opens when its drive has been a laggard for `lag_seconds`."""

    def __init__(self, lag_seconds: float) -> None:
        self._lag_seconds = lag_seconds
        self._breakers: dict[DriveId, _Breaker] = {}  # only of drives that have lagged lately

    def find(self, now: float) -> Collection[DriveId]:
        """Returns the drives whose breakers are open."""
        if not self._breakers:
            return ()
        self._breakers = {
            drive: breaker
            for drive, breaker in self._breakers.items()
            if now < max(breaker.closes_at, breaker.lagged_at) + _RELAPSE_SECONDS
        }
        return [drive for drive, breaker in self._breakers.items() if now < breaker.closes_at]

    def note_lag(self, drive: DriveId, seconds: float, now: float) -> bool:
        """Records that a drive has been a laggard for the last `seconds`. Returns whether this opens its breaker."""
        breaker = self._breakers.setdefault(drive, _Breaker())
        if now < breaker.closes_at:
            breaker.closes_at = max(breaker.closes_at, now + _IDLE_SECONDS)
            return False
        seconds_without_lag = now - seconds - breaker.lagged_at
        breaker.lag = max(0.0, breaker.lag - _LEAK * seconds_without_lag) + seconds
        breaker.lagged_at = now
        if breaker.lag < self._lag_seconds:
            return False
        is_relapse = now < breaker.closes_at + _RELAPSE_SECONDS
        hold = _BACKOFF * breaker.hold if is_relapse else _FIRST_HOLD_SECONDS
        breaker.lag = 0.0
        breaker.hold = min(hold, _LONGEST_HOLD_SECONDS)
        _schedule_trial(breaker, now + breaker.hold)
        return True

    def begin_trial(self, drive: DriveId, now: float) -> bool:
        """Returns whether a write should try a drive whose breaker is open.

        The next trial does not wait for this one, which may last as long as its client likes.
        """
        breaker = self._breakers.get(drive)
        if breaker is None or not breaker.trial_at <= now < breaker.closes_at:
            return False
        _schedule_trial(breaker, now + _FIRST_HOLD_SECONDS)
        return True

    def end_trial(self, drive: DriveId, seconds: float, now: float, *, has_kept_up: bool) -> None:
        """Closes the breaker or schedules the next trial, after one that has kept the drive busy for `seconds`."""
        breaker = self._breakers.get(drive)
        if breaker is None or now >= breaker.closes_at:
            return
        if has_kept_up:
            breaker.closes_at = now
        else:
            _schedule_trial(breaker, now + min(seconds / _TRIAL_SHARE, _LONGEST_HOLD_SECONDS))


def _schedule_trial(breaker: _Breaker, time: float) -> None:
    """Sets the time of the next trial, and keeps the breaker open until a write has had the chance to make it."""
    breaker.trial_at = time
    breaker.closes_at = time + _IDLE_SECONDS

"""Decides which drives are slow, when a shard read is late, and whether a second read may join it. Pure.

A late read is doubled: a read of another shard joins it (Dean and Barroso, The Tail at Scale, 2013). That costs little
while it is rare, and a budget keeps it rare when all drives are slow at once.
"""

import math
from collections import deque

import attrs

from cluster.base.ids import DriveId

KEPT = 128  # answers from which the percentiles are computed
RENEWED = 16  # answers after which they are computed again
_WEIGHT = 1 / 4  # of the newest answer in a drive's mean
_SLOW_FACTOR, _SLOW_SECONDS = 4, 0.02  # a drive is slow above so many medians, and so many seconds
_FORGOTTEN_SECONDS = 10.0  # a slow drive is tried again after so long without a read
_FIRST_DELAY = 0.1  # before anything is known
_BURST = 10.0  # reads that may be doubled at once


@attrs.define
class _Drive:
    mean: float  # seconds
    read_at: float  # time of the last answer


class ReadTimes:
    """The times of one node's shard reads. `share` of the reads may be doubled: 0.03 is three of a hundred."""

    def __init__(self, share: float, least_seconds: float) -> None:
        self._share, self._least = share, least_seconds
        self._tokens = _BURST if share else 0.0
        self._recent: deque[float] = deque(maxlen=KEPT)
        self._fresh = 0  # answers since the percentiles were computed
        self._median = 0.0
        self._drives: dict[DriveId, _Drive] = {}
        self._slow: set[DriveId] = set()
        self._stalled: dict[DriveId, float] = {}
        self.delay = max(_FIRST_DELAY, least_seconds)  # after which a read is late
        self.started = self.doubled = 0

    def note_start(self) -> None:
        """Counts a read that begins."""
        self.started += 1
        self._tokens = min(self._tokens + self._share, _BURST)

    def note(self, drive: DriveId, seconds: float, now: float) -> None:
        """Records how long a read took until its answer."""
        self._recent.append(seconds)
        self._fresh += 1
        if self._fresh >= RENEWED:
            self._fresh = 0
            ordered = sorted(self._recent)
            self._median = ordered[len(ordered) // 2]
            self.delay = max(1.5 * ordered[len(ordered) * 95 // 100], self._least)
        self._update_drive(drive, seconds, now)

    def note_given_up(self, drive: DriveId, seconds: float, now: float) -> None:
        """Records a read that was given up after so long.

        The percentiles leave it out: they set the time after which reads are given up.
        """
        known = self._drives.get(drive)
        if known is None or seconds > known.mean:
            self._update_drive(drive, seconds, now)
        elif seconds >= self.delay:
            known.read_at = now

    def _update_drive(self, drive: DriveId, seconds: float, now: float) -> None:
        known = self._drives.get(drive)
        if known is None:
            known = self._drives[drive] = _Drive(seconds, now)
        else:
            known.mean += (seconds - known.mean) * _WEIGHT
            known.read_at = now
        if self._median and known.mean > max(_SLOW_FACTOR * self._median, _SLOW_SECONDS):
            self._slow.add(drive)
        else:
            self._slow.discard(drive)

    @property
    def are_alike(self) -> bool:
        """Whether no drive has been slow."""
        return not self._slow

    def is_slow(self, drive: DriveId, now: float) -> bool:
        """Whether other drives are to be read from first."""
        return drive in self._slow and now - self._drives[drive].read_at <= _FORGOTTEN_SECONDS

    def note_stalled(self, drive: DriveId, now: float) -> None:
        """Records that a read of the page cache waited for the drive's disk."""
        self._stalled[drive] = now

    def has_stalled(self, drive: DriveId, now: float) -> bool:
        """Whether the drive's files are to be read by threads of its own for a while."""
        return now - self._stalled.get(drive, -math.inf) <= _FORGOTTEN_SECONDS

    @property
    def may_double(self) -> bool:
        """Whether the budget has room for another doubled read."""
        return self._tokens >= 1

    def try_double(self) -> bool:
        """Takes one read from the budget for doubling; False: the budget is used up."""
        if not self.may_double:
            return False
        self._tokens -= 1
        self.doubled += 1
        return True

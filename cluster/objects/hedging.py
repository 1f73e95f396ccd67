"""Detects the drives that read shards slowly, and decides when a read is hedged. Performs no I/O.

When a read is late, a hedged read of another shard is started alongside it (Dean and Barroso, "The Tail at Scale",
2013). This is cheap as long as it is rare. A token bucket keeps it rare even when all drives are slow at once.
"""

import math
from collections import deque

import attrs

from cluster.base.ids import DriveId
from cluster.drives.slow_drives import DriveAccess, SlowDrives

KEPT = 128  # latency samples from which the percentiles are computed
_RECOMPUTE_AFTER = 16  # new samples after which the percentiles are recomputed
_WEIGHT = 1 / 4  # of the newest sample in a drive's moving average
# A drive is slow if its mean latency exceeds both this multiple of the median and this many seconds.
_SLOW_FACTOR = 4
_SLOW_SECONDS = 0.02
_FIRST_DELAY = 0.1  # the hedging delay until there are enough samples
_BURST = 10.0  # capacity of the token bucket, in hedged reads


@attrs.define
class _Drive:
    mean: float  # seconds
    late_since: float = math.inf  # when the first of an unbroken series of slow reads ended


class ReadTimes:
    """Latency statistics of one process's shard reads, and its budget for hedged reads.

    At most the fraction `share` of all reads is hedged. A read is late after 1.5 times the 95th percentile, but never
    before `least_seconds`. The drives that it finds slow are entered into `slow_drives`.
    """

    def __init__(self, slow_drives: SlowDrives, share: float, least_seconds: float) -> None:
        self._slow_drives = slow_drives
        self._share = share
        self._least = least_seconds
        self._tokens = _BURST if share else 0.0
        self._recent: deque[float] = deque(maxlen=KEPT)
        self._fresh = 0  # samples since the percentiles were computed
        self._median = 0.0
        self._drives: dict[DriveId, _Drive] = {}
        self.delay = max(_FIRST_DELAY, least_seconds)  # seconds after which a read is late

    def note_start(self) -> None:
        """Adds the share of a new read to the budget for hedged reads."""
        self._tokens = min(self._tokens + self._share, _BURST)

    def note(self, drive: DriveId, seconds: float, now: float) -> None:
        """Records the latency of a completed read."""
        self._recent.append(seconds)
        self._fresh += 1
        if self._fresh >= _RECOMPUTE_AFTER:
            self._fresh = 0
            ordered = sorted(self._recent)
            self._median = ordered[len(ordered) // 2]
            self.delay = max(1.5 * ordered[len(ordered) * 95 // 100], self._least)
        self._update_drive(drive, seconds, now)

    def note_given_up(self, drive: DriveId, seconds: float, now: float) -> None:
        """Records a read that was cancelled after `seconds`.

        It is left out of the percentiles, because these determine when reads are cancelled.
        """
        known = self._drives.get(drive)
        # The true latency is at least `seconds`, so the sample may raise the mean, but not lower it.
        if known is None or seconds > known.mean:
            self._update_drive(drive, seconds, now)
        elif seconds >= self.delay:  # it was late again
            self._judge(drive, seconds, now)

    def _update_drive(self, drive: DriveId, seconds: float, now: float) -> None:
        """Adds a sample to a drive's moving average, and decides anew whether the drive is slow."""
        known = self._drives.get(drive)
        if known is None:
            known = self._drives[drive] = _Drive(seconds)
        else:
            known.mean += (seconds - known.mean) * _WEIGHT
        known.late_since = min(known.late_since, now) if seconds > self.slow_seconds else math.inf
        self._judge(drive, seconds, now)

    def _judge(self, drive: DriveId, seconds: float, now: float) -> None:
        """Decides whether a drive is slow, after a read that has taken `seconds`.

        A busy process delays all its reads at once. So a drive first becomes slow only by a read that began after
        another slow one had ended. For a relapse, one slow read is enough.
        """
        known = self._drives[drive]
        was_slow = drive in self._slow_drives.entries[DriveAccess.SHARD_READ]
        if not self._median or known.mean <= self.slow_seconds:
            if was_slow:
                self._slow_drives.note_timely(DriveAccess.SHARD_READ, [drive], now)
        elif now - seconds >= known.late_since or (was_slow and seconds > self.slow_seconds):
            self._slow_drives.note_slow(DriveAccess.SHARD_READ, [drive], now)

    @property
    def slow_seconds(self) -> float:
        """The latency beyond which a read is far slower than the usual one."""
        return max(_SLOW_FACTOR * self._median, _SLOW_SECONDS)

    def try_hedge(self) -> bool:
        """Takes one hedged read from the budget. Returns False if the budget is exhausted."""
        if self._tokens < 1:
            return False
        self._tokens -= 1
        return True

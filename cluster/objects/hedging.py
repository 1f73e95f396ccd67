"""Decides which drives are slow, and when a shard read is hedged. Performs no I/O.

When a read is late, a hedged read of another shard is started alongside it (Dean and Barroso, "The Tail at Scale",
2013). This is cheap as long as it is rare. A token bucket keeps it rare even when all drives are slow at once.
"""

import math
from collections import deque

import attrs

from cluster.base.ids import DriveId

KEPT = 128  # latency samples from which the percentiles are computed
_RECOMPUTE_AFTER = 16  # new samples after which the percentiles are recomputed
_WEIGHT = 1 / 4  # of the newest sample in a drive's moving average
# A drive is slow if its mean latency exceeds both this multiple of the median and this many seconds.
_SLOW_FACTOR = 4
_SLOW_SECONDS = 0.02
_RETRY_SLOW_SECONDS = 10.0  # a slow drive is tried again after this long without a read
_FIRST_DELAY = 0.1  # the hedging delay until there are enough samples
_BURST = 10.0  # capacity of the token bucket, in hedged reads


@attrs.define
class _Drive:
    mean: float  # seconds
    read_at: float  # time of the last sample
    late_since: float = math.inf  # when the first of an unbroken series of slow reads ended


class ReadTimes:
    """Latency statistics of one process's shard reads, and its budget for hedged reads.

    At most the fraction `share` of all reads is hedged. A read is late after 1.5 times the 95th percentile, but never
    before `least_seconds`.
    """

    def __init__(self, share: float, least_seconds: float) -> None:
        self._share = share
        self._least = least_seconds
        self._tokens = _BURST if share else 0.0
        self._recent: deque[float] = deque(maxlen=KEPT)
        self._fresh = 0  # samples since the percentiles were computed
        self._median = 0.0
        self._drives: dict[DriveId, _Drive] = {}
        self._slow: set[DriveId] = set()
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
            known.read_at = now
            self._judge(drive, begun=now - seconds)

    def _update_drive(self, drive: DriveId, seconds: float, now: float) -> None:
        """Adds a sample to a drive's moving average, and decides anew whether the drive is slow."""
        known = self._drives.get(drive)
        if known is None:
            known = self._drives[drive] = _Drive(seconds, now)
        else:
            known.mean += (seconds - known.mean) * _WEIGHT
            known.read_at = now
        known.late_since = min(known.late_since, now) if seconds > self.slow_seconds else math.inf
        self._judge(drive, begun=now - seconds)

    def _judge(self, drive: DriveId, *, begun: float) -> None:
        """Decides whether a drive is slow, after a read that began at `begun`.

        A busy process delays all its reads at once. So a drive becomes slow only by a read that began after another
        slow one had ended.
        """
        known = self._drives[drive]
        if not self._median or known.mean <= self.slow_seconds:
            self._slow.discard(drive)
        elif begun >= known.late_since:
            self._slow.add(drive)

    @property
    def slow_seconds(self) -> float:
        """The latency beyond which a read is far slower than the usual one."""
        return max(_SLOW_FACTOR * self._median, _SLOW_SECONDS)

    @property
    def are_alike(self) -> bool:
        """Whether no drive is marked as slow."""
        return not self._slow

    def is_slow(self, drive: DriveId, now: float) -> bool:
        """Returns whether other drives should be preferred to this one."""
        return drive in self._slow and now - self._drives[drive].read_at <= _RETRY_SLOW_SECONDS

    def try_hedge(self) -> bool:
        """Takes one hedged read from the budget. Returns False if the budget is exhausted."""
        if self._tokens < 1:
            return False
        self._tokens -= 1
        return True

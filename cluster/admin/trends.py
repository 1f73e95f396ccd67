"""Derives recent latency, and the progress and expected end of a repair, from samples of a drive's totals. Pure."""

from collections import deque
from collections.abc import Sequence
from typing import NamedTuple

from cluster.admin.api.drives import RepairProgress
from cluster.base.meters import LATENCY_BOUNDS, estimate_quantile

_WINDOW_SECONDS = 60.0
_MIN_STEP_SECONDS = 1.0  # between the samples that are kept, which bounds their number
_FORGET_SECONDS = 600.0  # after so long without a sample, the queue may belong to another repair


class RecentLatency(NamedTuple):
    """The latency of a drive's calls in about the last minute. A field is None without enough samples."""

    mean_seconds: float | None
    p99_seconds: float | None
    calls_per_second: float | None


class _Sample[T](NamedTuple):
    taken_at: float
    value: T


class _Window[T]:
    """The samples of the last minute."""

    def __init__(self) -> None:
        self._samples: deque[_Sample[T]] = deque()

    def add(self, now: float, sample: T) -> tuple[float, T] | None:
        """Adds a sample, and returns the age in seconds and the value of an earlier one to compare it with.

        That is the oldest sample of the last minute or, if there is none, the latest before. It is None at first.
        """
        samples = self._samples
        while len(samples) > 1 and now - samples[0].taken_at > _WINDOW_SECONDS:
            samples.popleft()
        earlier = None
        if samples and samples[0].taken_at < now:
            earlier = (now - samples[0].taken_at, samples[0].value)
        if not samples or now - samples[-1].taken_at >= _MIN_STEP_SECONDS:
            samples.append(_Sample(now, sample))
        return earlier


class LatencyTrend:
    """The latency of one drive."""

    def __init__(self) -> None:
        self._window = _Window[Sequence[float]]()

    def update(self, now: float, totals: Sequence[float]) -> RecentLatency:
        """Returns the latency of the calls that a cumulative histogram has gained in about the last minute.

        `totals` has the count of each bucket of LATENCY_BOUNDS, followed by the sum of all durations in seconds.
        """
        age, before = self._window.add(now, totals) or (None, [0.0] * len(totals))
        *counts, seconds = (total - old for total, old in zip(totals, before, strict=True))
        calls = sum(counts)
        return RecentLatency(
            mean_seconds=seconds / calls if calls else None,
            p99_seconds=estimate_quantile(LATENCY_BOUNDS, counts, 0.99),
            calls_per_second=calls / age if age else None,
        )


class RepairTrend:
    """The repair of one drive, as far as the length of its repair queue shows it."""

    def __init__(self) -> None:
        self._window = _Window[int]()
        self._repaired = 0
        self._queued = 0
        self._sampled_at = 0.0

    def update(self, now: float, queued: int) -> RepairProgress | None:
        """Returns the progress of the repair, given the present length of its queue, or None if the queue is empty."""
        if not queued or now - self._sampled_at > _FORGET_SECONDS:
            self._window = _Window()
            self._repaired = 0
            self._queued = 0
        self._sampled_at = now
        if not queued:
            return None
        self._repaired += max(0, self._queued - queued)
        self._queued = queued
        age, before = self._window.add(now, self._repaired) or (0.0, self._repaired)
        repaired_lately = self._repaired - before
        return RepairProgress(
            progress=self._repaired / (self._repaired + queued),
            seconds_left=queued * age / repaired_lately if repaired_lately else None,
        )

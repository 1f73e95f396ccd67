"""Keeps the request counts of one node over the last day, and computes rates from them. Pure.

The history holds totals since the node's start, at times of its monotonic clock. The traffic of any period is the
difference of two totals, and that of the cluster is the sum over its nodes, whatever their wall clocks say.
"""

import operator
from array import array
from bisect import bisect_left
from collections import deque
from collections.abc import Iterable, Mapping, Sequence
from typing import NamedTuple

from cluster.admin.api.traffic import TrafficRates
from cluster.base.meters import estimate_quantile
from ext.metrics.processes import CPU_SECONDS, STORAGE_CPU_SECONDS, Readings
from ext.metrics.requests import S3_FIRST_BYTE, S3_RECEIVED, S3_REQUESTS, S3_SENT

# The numbers at the following indexes, and then the counts of the buckets of S3_FIRST_BYTE.
type Tally = Sequence[float]
_REQUESTS, _CLIENT_ERRORS, _SERVER_ERRORS, _RECEIVED, _SENT, _LATENCY = range(6)
NO_TRAFFIC: Tally = (0.0,) * (_LATENCY + len(S3_FIRST_BYTE.bounds) + 1)

SAMPLE_SECONDS = 2.0
CURRENT_SECONDS = 10.0  # the period of "current" rates
_LOAD_SECONDS = 60.0  # a shorter burst says nothing about the size of a node


class _Point(NamedTuple):
    time: float
    total: Tally


class _Timeline:
    """Totals at increasing times. A total is kept if it is `step` newer than the one before, or precedes a gap."""

    def __init__(self, step: float, seconds: float, start: float, zero: Tally) -> None:
        self._step = step
        self._points = deque([_Point(start, zero)], maxlen=int(seconds / step) + 3)

    @property
    def oldest(self) -> float:
        return self._points[0].time

    def add(self, now: float, total: Tally) -> None:
        points = self._points
        compact: Tally = array("d", total)
        if compact == points[-1].total:
            compact = points[-1].total  # shared, so that an idle node needs little memory
        if len(points) > 1:
            kept_at = points[-2].time
            precedes_gap = now - kept_at >= 2 * self._step
            if points[-1].time - kept_at < self._step and not precedes_gap:
                points.pop()
        points.append(_Point(now, compact))

    def repeat(self, now: float) -> None:
        self.add(now, self._points[-1].total)

    def at(self, time: float) -> Tally:
        """Interpolates the total. Outside the known period, it is the oldest or the newest one."""
        index = bisect_left(self._points, time, key=operator.attrgetter("time"))
        if index == 0:
            return self._points[0].total
        if index == len(self._points):
            return self._points[-1].total
        begin, before = self._points[index - 1]
        end, after = self._points[index]
        share = (time - begin) / (end - begin)
        return [old + (new - old) * share for old, new in zip(before, after, strict=True)]

    def between(self, begin: float, end: float) -> list[float]:
        return [max(0.0, new - old) for old, new in zip(self.at(begin), self.at(end), strict=True)]


class TrafficHistory:
    """The totals of a node: every two seconds for 15 minutes, and every minute for a day."""

    def __init__(self, now: float) -> None:
        self.started = now
        self._latest = now
        self._fine = _Timeline(SAMPLE_SECONDS, 900, now, NO_TRAFFIC)
        self._coarse = _Timeline(60, 87_000, now, NO_TRAFFIC)
        self._operations: dict[str, _Timeline] = {}
        self._cpu: _Timeline | None = None  # of all processes, and of the storage process

    def add(self, now: float, readings: Readings) -> None:
        """Records the node's meters."""
        tallies = _tally_operations(readings)
        for name, tally in tallies.items():
            if name not in self._operations:
                self._operations[name] = _Timeline(
                    SAMPLE_SECONDS, CURRENT_SECONDS, self._latest, NO_TRAFFIC
                )
            self._operations[name].add(now, tally)
        total = add_tallies(tallies.values())
        self._fine.add(now, total)
        self._coarse.add(now, total)
        cpu = (*readings[CPU_SECONDS.name][()], *readings[STORAGE_CPU_SECONDS.name][()])
        if self._cpu is None:
            self._cpu = _Timeline(SAMPLE_SECONDS, _LOAD_SECONDS, now, cpu)
        self._cpu.add(now, cpu)
        self._latest = now

    def add_quiet(self, now: float) -> None:
        """Records that there has been no traffic since the last reading, so that later traffic is not spread back."""
        for timeline in (self._fine, self._coarse, *self._operations.values()):
            timeline.repeat(now)
        self._latest = now

    def steps(self, end: float, step: float, count: int) -> list[list[float]]:
        """Returns the traffic in up to `count` steps before `end`, the newest first, back to the node's start."""
        begin = max(end - count * step, self.started)
        timeline = self._fine if self._fine.oldest <= begin else self._coarse
        stops = (end - number * step for number in range(count))
        return [timeline.between(stop - step, stop) for stop in stops if stop > self.started]

    def current(self) -> dict[str, list[float]]:
        """Returns the traffic of the last CURRENT_SECONDS, for the operations that have any."""
        period = self._latest - CURRENT_SECONDS, self._latest
        tallies = {name: timeline.between(*period) for name, timeline in self._operations.items()}
        return {name: tally for name, tally in tallies.items() if tally[_REQUESTS]}

    def cpu_cores(self) -> float:
        """Returns the CPU seconds per second in the last CURRENT_SECONDS."""
        if self._cpu is None:
            return 0.0
        seconds, _ = self._cpu.between(self._latest - CURRENT_SECONDS, self._latest)
        return seconds / CURRENT_SECONDS

    def storage_load(self) -> float:
        """Returns the share of a core that the storage process used in the last minute."""
        if self._cpu is None:
            return 0.0
        _, seconds = self._cpu.between(self._latest - _LOAD_SECONDS, self._latest)
        return seconds / _LOAD_SECONDS


def add_tallies(tallies: Iterable[Tally]) -> Tally:
    """Returns the sum of tallies."""
    return [sum(column) for column in zip(NO_TRAFFIC, *tallies, strict=True)]


def rates_of(tally: Tally, seconds: float) -> TrafficRates:
    """Converts the traffic of a period to rates."""
    return TrafficRates(
        requests_per_second=tally[_REQUESTS] / seconds,
        client_errors_per_second=tally[_CLIENT_ERRORS] / seconds,
        server_errors_per_second=tally[_SERVER_ERRORS] / seconds,
        received_bytes_per_second=tally[_RECEIVED] / seconds,
        sent_bytes_per_second=tally[_SENT] / seconds,
        p50_seconds=estimate_quantile(S3_FIRST_BYTE.bounds, tally[_LATENCY:], 0.5),
        p99_seconds=estimate_quantile(S3_FIRST_BYTE.bounds, tally[_LATENCY:], 0.99),
    )


def _tally_operations(readings: Readings) -> Mapping[str, Tally]:
    tallies: dict[str, list[float]] = {}

    def tally_of(operation: str) -> list[float]:
        return tallies.setdefault(operation, list(NO_TRAFFIC))

    for (operation, status), (count,) in readings.get(S3_REQUESTS.name, {}).items():
        tally = tally_of(operation)
        tally[_REQUESTS] += count
        if status.startswith("4"):
            tally[_CLIENT_ERRORS] += count
        elif status.startswith("5"):
            tally[_SERVER_ERRORS] += count
    for meter, index in (S3_RECEIVED, _RECEIVED), (S3_SENT, _SENT):
        for (operation,), (count,) in readings.get(meter.name, {}).items():
            tally_of(operation)[index] = count
    for (operation,), (*counts, _) in readings.get(S3_FIRST_BYTE.name, {}).items():
        tally_of(operation)[_LATENCY:] = counts
    return tallies

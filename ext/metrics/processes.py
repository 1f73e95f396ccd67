"""Reads the meters of one process, and sums those of all processes of a node."""

import mmap
import os
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path

import msgspec
import trio

from cluster.base.meters import (
    METERS,
    CounterMeter,
    GaugeMeter,
    HistogramMeter,
    LabelValues,
    Numbers,
)
from cluster.node.coordinator import Coordinator
from cluster.node.core import Core
from cluster.node.queries import ProcessQuery

type Readings = dict[str, dict[LabelValues, Numbers]]  # by the name of the meter

CPU_SECONDS = CounterMeter(
    "process_cpu_seconds_total", "The user and system CPU time of the node's processes."
)
STORAGE_CPU_SECONDS = CounterMeter(
    "storage_process_cpu_seconds_total",
    "The CPU time of the storage process, which Python limits to about one core. "
    "From about 0.8 seconds per second on, it limits the node.",
)
_LOOP_LAG = HistogramMeter(
    "event_loop_lag_seconds",
    "How long a callback waited for the event loop. Each process measures this whenever its metrics are collected; "
    "tens of milliseconds mean that it is overloaded.",
)
RESIDENT_BYTES = GaugeMeter(
    "process_resident_memory_bytes",
    "The resident memory of the node's processes. Pages that they share are counted for each of them.",
)
_PROCESSES = GaugeMeter("processes", "The storage process and the gateways that answer it.")
_THREADS = GaugeMeter("process_threads", "The threads of the node's processes.")
_BUFFERS = GaugeMeter(
    "buffer_used_bytes",
    "The memory for object data that requests hold, out of `memory.buffer_mib`.",
)


class ProcessReadings(msgspec.Struct, frozen=True):
    """The meters of one process."""

    process: int  # a random number that tells a gateway from the one that it replaces
    readings: Readings


class ReadMeters(ProcessQuery[ProcessReadings], frozen=True):
    """Asks a process for its meters."""


def read_meters(core: Coordinator, _: ReadMeters) -> ProcessReadings:
    """Returns a copy of the meters of this process. It must run on the Trio thread."""
    times = os.times()
    cpu_seconds = times.user + times.system
    CPU_SECONDS.series[()] = [cpu_seconds]
    if isinstance(core, Core):
        STORAGE_CPU_SECONDS.series[()] = [cpu_seconds]
    with suppress(OSError):  # out of file descriptors
        RESIDENT_BYTES.set(int(Path("/proc/self/statm").read_text().split()[1]) * mmap.PAGESIZE)
        _THREADS.set(sum(1 for _ in Path("/proc/self/task").iterdir()))
    _PROCESSES.set(1)
    _BUFFERS.set(core.store.context.buffers.used)
    readings = {
        # Threads may add series, so the dictionary is copied in one step.
        name: {labels: numbers.copy() for labels, numbers in meter.series.copy().items()}
        for name, meter in METERS.items()
        if meter.series
    }
    # The next reading includes the result. A timer for this purpose would wake an idle process.
    trio.lowlevel.current_trio_token().run_sync_soon(_observe_lag, trio.current_time())
    return ProcessReadings(core.clock.proposer, readings)


def _observe_lag(scheduled_at: float) -> None:
    _LOOP_LAG.observe(trio.current_time() - scheduled_at)


class NodeTotals:
    """The meters of a node. Pure.

    Counters and histograms grow by what each process has added since its previous answer. They therefore never
    decrease, and a gateway that dies takes only the counts since its last answer with it.
    """

    def __init__(self) -> None:
        self._previous: dict[int, ProcessReadings] = {}  # by process number
        self._totals: Readings = {}

    def update(self, answers: Mapping[int, ProcessReadings]) -> Readings:
        """Adds the answers of the processes, by number. The result is valid until the next call."""
        gauges: Readings = {}
        for number, answer in answers.items():
            previous = self._previous.get(number)
            before: Readings = {}
            if previous is not None and previous.process == answer.process:
                before = previous.readings
            self._previous[number] = answer
            for name, series in answer.readings.items():
                meter = METERS[name]
                if not isinstance(meter, GaugeMeter):
                    _add_increase(self._totals, name, series, before.get(name, {}))
                elif meter.is_summed or number == 0:
                    _add_increase(gauges, name, series, {})
        return self._totals | gauges


def _add_increase(
    totals: Readings,
    name: str,
    now: Mapping[LabelValues, Numbers],
    before: Mapping[LabelValues, Numbers],
) -> None:
    meter = METERS[name]
    series = totals.setdefault(name, {})
    for labels, numbers in now.items():
        earlier = before.get(labels)
        if numbers != earlier:
            total = meter.find(series, labels)
            for index, number in enumerate(numbers):
                total[index] += number - (earlier[index] if earlier else 0)

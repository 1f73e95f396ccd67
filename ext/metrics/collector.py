"""Collects all metrics of a node in its storage process, for /metrics, for OTLP and for the history of traffic."""

import math
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from functools import lru_cache

import trio

from cluster.admin.api.traffic import GetMetrics
from cluster.admin.handlers.status import describe_cluster
from cluster.admin.service import AdminContext
from cluster.base.errors import ClusterError
from cluster.base.meters import METERS, GaugeMeter
from cluster.base.supervision import run_together
from cluster.base.wakeups import wait_for_any
from cluster.layout.names import name_of
from cluster.node.running import Node
from ext.metrics.events import DRIVE_FAULTS, PEER_OUTAGES
from ext.metrics.history import SAMPLE_SECONDS, TrafficHistory
from ext.metrics.processes import NodeTotals, Readings, ReadMeters
from ext.metrics.requests import REQUEST_COUNTED
from ext.metrics.status import Sample, sample_status
from ext.metrics.usage import count_buckets, sample_savings, sample_usage
lazy from ext.metrics.text_format import render_text

_SOURCE_SECONDS = 5.0  # half of Prometheus' default timeout for a scrape
_START_TIME = GaugeMeter(
    "node_start_timestamp_seconds",
    "When the node started. Its counters begin at this time.",
    is_summed=False,
)


class MetricsCollector:
    """The metrics of one node. `run` must be running."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self._totals = NodeTotals()
        self._lock = trio.Lock()
        self.history = TrafficHistory(trio.current_time())
        self.started = node.core.runtime.wall_ms() / 1000
        _START_TIME.set(self.started)
        self._sources = {"status": _CachedSamples(self._read_status, longest_seconds=5.0)}
        self.add_source("usage", self._read_usage, longest_seconds=60.0)

    @property
    def node_name(self) -> str:
        """The name of the node, as operators know it."""
        return name_of(self._node.layout, self._node.core.me)

    def add_source(
        self,
        name: str,
        read: Callable[[], Awaitable[Sequence[Sample]]],
        *,
        longest_seconds: float = 10.0,
    ) -> None:
        """Adds or replaces a function that reads gauges, and that runs only when the metrics are scraped.

        Its samples are left out if it raises ClusterError or takes five seconds. See _CachedSamples for the interval.
        """

        async def read_in_time() -> Sequence[Sample]:
            with trio.move_on_after(_SOURCE_SECONDS), suppress(ClusterError):
                return await read()
            return ()

        self._sources[name] = _CachedSamples(read_in_time, longest_seconds=longest_seconds)

    async def run(self) -> None:
        """Reads the meters of the processes regularly while there are requests or gateways. Runs until cancelled.

        Little is therefore lost if a gateway dies, and no request if it exits after a quiet time.
        """
        while True:
            await self.read_processes()
            await wait_for_any(REQUEST_COUNTED.wait, self._node.core.gateways.wait_running)
            self.history.add_quiet(trio.current_time())
            await trio.sleep(SAMPLE_SECONDS)

    async def read_processes(self) -> Readings:
        """Returns the meters of all processes, and adds them to the history. They are valid until a checkpoint."""
        async with self._lock:  # answers must be added in their order
            readings = self._totals.update(await self._node.core.ask_processes(ReadMeters()))
            self.history.add(trio.current_time(), readings)
            return readings

    async def read_storage_load(self) -> float:
        """Returns the share of a core that the storage process has used in the last minute."""
        await self.read_processes()
        return self.history.storage_load()

    async def collect(self) -> Readings:
        """Returns all metrics. Those that cannot be known now, such as usage without a quorum, are left out."""
        sources = list(self._sources.values())
        await run_together(*(source.refresh for source in sources))
        totals = await self.read_processes()
        readings = {
            name: {labels: numbers.copy() for labels, numbers in series.items()}
            for name, series in totals.items()
        }
        for source in sources:
            for meter, labels, value in source.samples:
                readings.setdefault(meter.name, {})[labels] = [value]
        # Prometheus sees no increase in the first sample of a series, so counters must exist before they count.
        for name, meter in METERS.items():
            if not meter.labels and not isinstance(meter, GaugeMeter):
                readings.setdefault(name, {(): [0.0] * meter.width})
        return readings

    async def scrape(self) -> str:
        """Returns all metrics in Prometheus' text format."""
        readings = await self.collect()
        node_name = self.node_name

        def render() -> str:
            return render_text(readings, node_name)

        return await self._node.core.runtime.offload(render)

    async def _read_status(self) -> Sequence[Sample]:
        status = await describe_cluster(self._node)
        # Adding 0 creates a series, so that Prometheus sees the first fault or outage as an increase.
        for drive in status.drives:
            if drive.node == self._node.core.me:
                DRIVE_FAULTS.add(0, (drive.drive[:8], drive.path))
        for member in status.nodes:
            if not member.is_asked:
                PEER_OUTAGES.add(0, (member.name,))
        return list(sample_status(self._node, status))

    async def _read_usage(self) -> Sequence[Sample]:
        usage = await count_buckets(self._node)
        return [*sample_usage(usage), *await sample_savings(self._node, usage)]


@lru_cache(maxsize=1)
def collector_of(node: Node) -> MetricsCollector:
    """Returns the one collector of the running node."""
    return MetricsCollector(node)


async def get_metrics(context: AdminContext, _: GetMetrics) -> str:
    """See GetMetrics."""
    return await collector_of(context.node).scrape()


class _CachedSamples:
    """Samples for which other nodes are asked. However often they are scraped, reading them takes a tenth of the time.

    Only a reading that is very slow is repeated sooner, after `longest_seconds`.
    """

    def __init__(
        self, read: Callable[[], Awaitable[Sequence[Sample]]], *, longest_seconds: float
    ) -> None:
        self._read = read
        self._longest_seconds = longest_seconds
        self._lock = trio.Lock()
        self._valid_until = -math.inf
        self.samples: Sequence[Sample] = ()

    async def refresh(self) -> None:
        async with self._lock:
            begun = trio.current_time()
            if begun >= self._valid_until:
                self.samples = await self._read()
                now = trio.current_time()
                self._valid_until = now + min(9 * (now - begun), self._longest_seconds)

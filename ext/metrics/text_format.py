"""Renders the readings of meters in Prometheus' text format, with prometheus_client."""

from collections.abc import Iterator, Mapping
from itertools import accumulate

import attrs
from prometheus_client import Metric, generate_latest
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, HistogramMetricFamily
from prometheus_client.registry import Collector
from prometheus_client.utils import floatToGoString

from cluster.base.meters import METERS, CounterMeter, HistogramMeter, LabelValues, Meter, Numbers
from ext.metrics.processes import Readings


def render_text(readings: Readings, node_name: str) -> str:
    """Returns the body of a scrape. Every series gets the label `node`."""
    return generate_latest(_Families(readings, node_name)).decode()


@attrs.frozen
class _Families(Collector):
    readings: Readings
    node_name: str

    def collect(self) -> Iterator[Metric]:
        for name, series in sorted(self.readings.items()):
            yield self._family(METERS[name], series)

    def _family(self, meter: Meter, series: Mapping[LabelValues, Numbers]) -> Metric:
        names = ("node", *meter.labels)
        rows = [
            ([*meter.name_labels(self.node_name, labels).values()], numbers)
            for labels, numbers in series.items()
        ]
        if isinstance(meter, HistogramMeter):
            histogram = HistogramMetricFamily(meter.exported_name, meter.help, labels=names)
            bounds = [*map(floatToGoString, meter.bounds), "+Inf"]
            for labels, (*counts, total) in rows:
                histogram.add_metric(
                    labels, list(zip(bounds, accumulate(counts), strict=True)), total
                )
            return histogram
        kind = CounterMetricFamily if isinstance(meter, CounterMeter) else GaugeMetricFamily
        family = kind(meter.exported_name, meter.help, labels=names)
        for labels, (value,) in rows:
            family.add_metric(labels, value)
        return family

"""Counters, gauges and histograms of one process. Pure.

A meter is a constant of the module in which the measured thing happens, and registers itself when that module is
imported. The store only writes to meters, and never takes a decision from them. ext.metrics sums them over the
processes of a node, and exports them. An update costs a dictionary lookup and an addition, a fraction of what
prometheus_client needs for its locks. It may be made from any thread, because CPython does not switch threads within an
addition to an item of a list.
"""

from bisect import bisect_left
from collections.abc import Sequence

type LabelValues = tuple[str, ...]
# The value of a counter or a gauge as a list of one item. For a histogram, the number of observations in each bucket
# (not cumulative, and ending with the bucket for +Inf), followed by their sum.
type Numbers = list[float]

OVERFLOW_LABEL = "(other)"
LATENCY_BOUNDS = (
    0.00025,
    0.0005,
    0.001,
    0.0025,
    0.005,
    0.01,
    0.025,
    0.05,
    0.1,
    0.25,
    0.5,
    1,
    2.5,
    5,
    10,
    30,
    120,
)

METERS: dict[str, Meter] = {}  # by name


class Meter:
    """A family of time series.

    Attributes:
        name: The name by Prometheus' conventions, without a prefix.
        help: One sentence for operators.
        labels: The names of the labels.
        limit: How many series it may have. All further label values share one series, labelled OVERFLOW_LABEL.
        series: The current numbers by label values.
    """

    width = 1  # of Numbers

    def __init__(self, name: str, help_text: str, *labels: str, limit: int = 1000) -> None:
        assert name not in METERS
        self.name = name
        self.help = help_text
        self.labels = labels
        self.limit = limit
        self.series: dict[LabelValues, Numbers] = {}
        METERS[name] = self

    @property
    def exported_name(self) -> str:
        """The name that operators see."""
        return f"storectl_{self.name}"

    def name_labels(self, node_name: str, values: LabelValues) -> dict[str, str]:
        """Returns the labels of an exported series by name, including that of the node.

        Bytes of a path that are not UTF-8 are replaced, because they would spoil the whole export.
        """
        valid = (value.encode(errors="replace").decode() for value in values)
        return {"node": node_name, **dict(zip(self.labels, valid, strict=True))}

    def find(self, series: dict[LabelValues, Numbers], labels: LabelValues) -> Numbers:
        """Returns the numbers for these label values in a table of this family, and adds them if they are new.

        Once the table has `limit` series, all new label values share one.
        """
        if labels not in series and len(series) >= self.limit:
            labels = (OVERFLOW_LABEL,) * len(labels)
        return series.setdefault(labels, [0.0] * self.width)


class CounterMeter(Meter):
    """A total since the node started. Its name ends in "_total"."""

    def add(self, amount: float = 1, labels: LabelValues = ()) -> None:
        """Increases the total."""
        (self.series.get(labels) or self.find(self.series, labels))[0] += amount


class GaugeMeter(Meter):
    """A current value. That of a node is the sum over its processes if `is_summed`, and else the storage process's."""

    def __init__(self, name: str, help_text: str, *labels: str, is_summed: bool = True) -> None:
        super().__init__(name, help_text, *labels)
        self.is_summed = is_summed

    def add(self, amount: float, labels: LabelValues = ()) -> None:
        """Changes the value."""
        (self.series.get(labels) or self.find(self.series, labels))[0] += amount

    def set(self, value: float, labels: LabelValues = ()) -> None:
        """Replaces the value."""
        self.find(self.series, labels)[0] = value


class HistogramMeter(Meter):
    """The distribution of all observations since the node started. `bounds` are the buckets' inclusive upper limits."""

    def __init__(
        self, name: str, help_text: str, *labels: str, bounds: Sequence[float] = LATENCY_BOUNDS
    ) -> None:
        super().__init__(name, help_text, *labels)
        self.bounds = bounds
        self.width = len(bounds) + 2

    def observe(self, value: float, labels: LabelValues = ()) -> None:
        """Counts one observation."""
        numbers = self.series.get(labels) or self.find(self.series, labels)
        numbers[bisect_left(self.bounds, value)] += 1
        numbers[-1] += value


def estimate_quantile(bounds: Sequence[float], counts: Sequence[float], q: float) -> float | None:
    """Estimates a quantile from the counts of buckets, as Prometheus' histogram_quantile does. None if all are 0.

    `counts` has one item more than `bounds`. A quantile in that last bucket is reported as the highest bound.
    """
    rank = q * sum(counts)
    if rank <= 0:
        return None
    for lower, upper, count in zip((0.0, *bounds), bounds, counts, strict=False):
        if rank <= count:
            return lower + (upper - lower) * rank / count
        rank -= count
    return bounds[-1]

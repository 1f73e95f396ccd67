"""Meters count exactly, and their labels are bounded."""

import threading

import pytest

from cluster.base.meters import (
    METERS,
    OVERFLOW_LABEL,
    CounterMeter,
    HistogramMeter,
    estimate_quantile,
)


@pytest.fixture(autouse=True)
def _unregister():
    yield
    METERS.pop("sample", None)


def test_label_values_beyond_the_limit_share_one_series():
    meter = CounterMeter("sample", "", "bucket", limit=2)
    for name in "abcdab":
        meter.add(1, (name,))
    assert meter.series == {("a",): [2], ("b",): [2], (OVERFLOW_LABEL,): [2]}


def test_histogram_bounds_are_inclusive():
    meter = HistogramMeter("sample", "", bounds=(1, 2))
    for value in (0, 1, 1.5, 2, 9):
        meter.observe(value)
    assert meter.series == {(): [2, 2, 1, 13.5]}


def test_threads_lose_no_update():
    meter = CounterMeter("sample", "")

    def count():
        for _ in range(100_000):
            meter.add()

    threads = [threading.Thread(target=count) for _ in range(3)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert meter.series == {(): [300_000]}


@pytest.mark.parametrize(
    ("counts", "q", "expected"),
    [
        ([0, 0, 0], 0.5, None),
        ([4, 0, 0], 0.5, 0.5),
        ([0, 4, 0], 0.5, 2),
        ([2, 2, 0], 0.75, 2),
        ([1, 0, 9], 0.99, 3),
    ],
)
def test_quantiles_are_interpolated(counts, q, expected):
    assert estimate_quantile((1, 3), counts, q) == expected

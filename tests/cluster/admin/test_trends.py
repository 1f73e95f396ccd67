"""Recent latency and the progress of a repair, derived from samples."""

import pytest

from cluster.admin.api.drives import RepairProgress
from cluster.admin.trends import LatencyTrend, RepairTrend
from cluster.base.meters import LATENCY_BOUNDS


def histogram(*, fast: int, slow: int = 0) -> list[float]:
    """The totals after calls of one millisecond, and of one second."""
    counts = [{0.001: fast, 1: slow}.get(bound, 0) for bound in LATENCY_BOUNDS]
    return [*counts, 0, fast * 0.001 + slow]


def test_a_disk_that_becomes_slow_is_not_hidden_by_its_fast_past():
    trend = LatencyTrend()
    first = trend.update(0, histogram(fast=1_000_000))
    assert (first.mean_seconds, first.calls_per_second) == (pytest.approx(0.001), None)
    recent = trend.update(10, histogram(fast=1_000_000, slow=20))
    assert (recent.mean_seconds, recent.calls_per_second) == (pytest.approx(1), 2)
    assert 0.5 < recent.p99_seconds <= 1


def test_calls_are_forgotten_after_a_minute():
    trend = LatencyTrend()
    trend.update(0, histogram(fast=0))
    means = [trend.update(now, histogram(fast=0, slow=1)).mean_seconds for now in (30, 60, 90)]
    assert means == [1, 1, None]


def test_the_expected_end_follows_the_rate_of_the_last_minute():
    trend = RepairTrend()
    assert trend.update(0, 1000) == RepairProgress(progress=0, seconds_left=None)
    assert trend.update(10, 500) == RepairProgress(progress=0.5, seconds_left=10)
    assert trend.update(70, 400) == RepairProgress(progress=0.6, seconds_left=240)
    assert trend.update(130, 400) == RepairProgress(progress=0.6, seconds_left=None)


def test_shards_that_are_found_later_add_to_the_work():
    trend = RepairTrend()
    assert [trend.update(*sample).progress for sample in enumerate((100, 50, 150))] == [
        0,
        0.5,
        0.25,
    ]


@pytest.mark.parametrize(("now", "queued"), [(2, 0), (5000, 30)])
def test_a_new_repair_resets_the_progress(now, queued):
    trend = RepairTrend()
    trend.update(0, 100)
    trend.update(1, 50)
    trend.update(now, queued)
    assert trend.update(now + 1, 30).progress == 0

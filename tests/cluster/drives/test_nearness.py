"""Near drives are asked first."""

import math

import attrs
import pytest
from hypothesis import given, strategies as st

from cluster.drives.distance import SmoothedLatency, distance_rank, order_by_distance


@attrs.frozen
class Far:
    cost: float


def test_local_drives_keep_their_order():
    among = [0, 2, 1]
    assert order_by_distance([Far(0.0)] * 3, among) is among


def test_drives_sort_stably_as_near_then_far_then_unreachable():
    costs = [math.inf, 0.0004, 0.0, 0.02, 0.0009, 0.003]
    drives = [Far(cost) for cost in costs]
    assert order_by_distance(drives, range(6)) == [2, 1, 4, 5, 3, 0]
    assert order_by_distance(drives, [0, 3, 4]) == [4, 3, 0]


@given(st.floats(0, 1e6), st.floats(0, 1e6))
def test_ranks_rise_with_cost_by_at_most_one_per_20_percent(one, other):
    low, high = sorted((one, other))
    assert distance_rank(low) <= distance_rank(high) < distance_rank(math.inf)
    if low:
        assert distance_rank(low * 1.2) <= distance_rank(low) + 1


def test_the_latency_estimate_follows_a_change_within_a_few_replies():
    latency = SmoothedLatency()
    latency.add(0.001)
    assert latency.seconds == 0.001
    for _ in range(8):
        latency.add(0.1)
    assert latency.seconds == pytest.approx(0.09, rel=0.1)

"""Near drives are asked first."""

import math

import attrs
import pytest
from hypothesis import given, strategies as st

from cluster.drives.distance import SmoothedLatency, distance_rank, order_by_distance


@attrs.frozen
class Far:
    cost: float


def test_local_drives_stay_as_they_are():
    among = [0, 2, 1]
    assert order_by_distance([Far(0.0)] * 3, among) is among


def test_near_before_far_before_out_of_reach_and_equals_as_they_stand():
    costs = [math.inf, 0.0004, 0.0, 0.02, 0.0009, 0.003]
    drives = [Far(cost) for cost in costs]
    assert order_by_distance(drives, range(6)) == [2, 1, 4, 5, 3, 0]
    assert order_by_distance(drives, [0, 3, 4]) == [4, 3, 0]


@given(st.floats(0, 1e6), st.floats(0, 1e6))
def test_ranks_rise_with_cost_and_a_fifth_more_is_at_most_one_rank(one, other):
    low, high = sorted((one, other))
    assert distance_rank(low) <= distance_rank(high) < distance_rank(math.inf)
    if low:
        assert distance_rank(low * 1.2) <= distance_rank(low) + 1


def test_an_answer_time_follows_a_change_within_some_answers():
    latency = SmoothedLatency()
    latency.add(0.001)
    assert latency.seconds == 0.001
    for _ in range(8):
        latency.add(0.1)
    assert latency.seconds == pytest.approx(0.09, rel=0.1)

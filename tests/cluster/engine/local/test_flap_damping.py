"""A drive that keeps failing is held out for longer each time, and its penalty decays."""

from itertools import accumulate

import pytest
from hypothesis import given, strategies as st

from cluster.drive_lifecycle.flap_damping import (
    HALF_LIFE_SECONDS,
    LONGEST_HOLD_SECONDS,
    FlapDamping,
)
from cluster.node.drive_return import is_needed
from tests.support.topology.layouts import make_layout


def test_holds_grow_up_to_a_limit():
    damping = FlapDamping(30)
    holds = [damping.record_failure(0) for _ in range(8)]
    assert holds == [0, 30, 90, 210, 450, 930, LONGEST_HOLD_SECONDS, LONGEST_HOLD_SECONDS]
    damping.reset()
    assert damping.record_failure(0) == 0


def test_the_penalty_halves_in_a_half_life():
    damping = FlapDamping(30)
    damping.record_failure(0)
    damping.record_failure(0)
    assert damping.record_failure(HALF_LIFE_SECONDS) == pytest.approx(30)


@given(st.lists(st.floats(0, 1e5), min_size=1))
def test_any_history_is_forgotten_in_half_a_day(gaps):
    damping = FlapDamping(30)
    for now in accumulate(gaps):
        assert 0 <= damping.record_failure(now) <= LONGEST_HOLD_SECONDS
    assert damping.record_failure(sum(gaps) + 12 * 3600) < 0.1


@pytest.mark.parametrize(
    ("k", "m", "down", "needed"),
    [(4, 2, 1, False), (4, 2, 2, True), (4, 2, 6, True), (2, 1, 1, False), (2, 1, 2, True), (1, 0, 1, True)],
)  # fmt: skip
def test_a_hold_never_costs_the_quorum_or_the_last_redundancy(k, m, down, needed):
    layout = make_layout(k + m, 1, k, m)
    drives = [position.drive for position in layout.partitions[0].positions[:down]]
    assert is_needed(layout, drives, drives[0]) is needed

"""Pauses that end together."""

import math

from hypothesis import given, strategies as st

from cluster.base.timers import shared_deadline


@given(st.floats(0, 1e9), st.floats(1, 1e6))
def test_a_long_pause_ends_at_the_last_full_second_within_it(now, seconds):
    due = shared_deadline(now, seconds)
    assert due % 1 == 0
    assert now < due <= now + seconds < due + 1


def test_short_and_endless_pauses_stay_as_they_are():
    assert shared_deadline(7.75, 0.5) == 8.25
    assert shared_deadline(7.75, math.inf) == math.inf

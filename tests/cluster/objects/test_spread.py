"""Tests whether the shards of a PUT are spread over enough machines."""

import pytest
from hypothesis import given, strategies as st

from cluster.layout.position_set import PositionSet
from cluster.objects.write.target_choice import is_spread, survives_a_machine


def machines(*numbers):
    return [f"machine {number}" for number in numbers]


THREE, SIX, ONE = machines(1, 2, 3, 1, 2, 3), machines(1, 2, 3, 4, 5, 6), machines(1, 1, 1, 1, 1, 1)


@pytest.mark.parametrize(
    ("positions", "places", "k", "survives"),
    [
        (0b111111, THREE, 4, True),
        (0b011111, THREE, 4, False),  # D of 4+2: one machine has two of the five
        (0b011011, THREE, 4, False),
        (0b111111, ONE, 4, False),
        (0b111111, SIX, 4, True),
        (0b011111, SIX, 4, True),
        (0b001111, SIX, 4, False),
        (0b011011, THREE, 3, False),  # adaptive: two machines are left, each has two
        (0b011111, THREE, 3, True),
        (0b111, machines(1, 2, 3), 2, True),
        (0b111, machines(1, 1, 2), 2, False),
        (0b11, machines(1, 2), 1, True),
        (0b1, machines(1), 1, False),
        (0, SIX, 1, False),
    ],
)
def test_surviving_the_loss_of_a_machine_depends_on_the_shard_positions(
    positions, places, k, survives
):
    assert survives_a_machine(PositionSet(positions), places, k) is survives


@given(st.lists(st.integers(1, 4), min_size=1, max_size=8), st.integers(0, 255), st.integers(1, 5))
def test_the_result_matches_removing_each_machine_in_turn(numbers, positions, k):
    places = machines(*numbers)
    positions &= (1 << len(places)) - 1
    left = [
        sum(positions >> p & 1 and place != lost for p, place in enumerate(places))
        for lost in places
    ]
    assert survives_a_machine(PositionSet(positions), places, k) is (min(left) >= k)


def test_a_put_does_not_wait_for_an_unattainable_spread():
    assert is_spread(PositionSet(0b011011), PositionSet(0b011011), THREE, 4)
    assert is_spread(PositionSet(0b011111), PositionSet(0b111111), ONE, 4)
    assert not is_spread(PositionSet(0b011111), PositionSet(0b111111), THREE, 4)
    assert is_spread(PositionSet(0b111111), PositionSet(0b111111), THREE, 4)

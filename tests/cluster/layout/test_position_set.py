"""Tests that a PositionSet behaves like a frozenset, and that its bitmap is the one that records hold."""

from hypothesis import given, strategies as st

from cluster.layout.position_set import NO_POSITIONS, PositionSet

POSITIONS = st.integers(0, 70)
SETS = st.frozensets(POSITIONS)


@given(st.lists(POSITIONS), st.integers(-1, 71))
def test_a_set_has_the_members_of_a_frozenset(members, position):
    positions = PositionSet.of(members)
    model = frozenset(members)
    assert list(positions) == sorted(model)
    assert len(positions) == len(model)
    assert bool(positions) is bool(model)
    assert (position in positions) is (position in model)


@given(SETS, SETS)
def test_the_operations_agree_with_those_of_a_frozenset(left_model, right_model):
    left = PositionSet.of(left_model)
    right = PositionSet.of(right_model)
    assert frozenset(left | right) == left_model | right_model
    assert frozenset(left & right) == left_model & right_model
    assert frozenset(left - right) == left_model - right_model
    assert left.issubset(right) is left_model.issubset(right_model)
    assert left.issubset(left | right)
    assert (left == right) is (left_model == right_model)


@given(POSITIONS)
def test_the_first_positions_are_a_range(count):
    assert list(PositionSet.first(count)) == list(range(count))


def test_position_zero_is_the_lowest_bit():
    assert PositionSet.of([0, 3, 4]).bitmap == 0b11001
    assert NO_POSITIONS.bitmap == 0

"""Bodies are spread over the sets in proportion to free space, and keep their parity where drives are full."""

from collections import Counter
from itertools import combinations

import pytest
from hypothesis import given, strategies as st

from cluster.base.ids import ClusterId, DriveId, NodeId
from cluster.layout.document import ErasureSet, Layout, NodeEntry, Position
from cluster.layout.placement import choose_set, equally_safe_sets, spread_body
from cluster.layout.quorum import data_shards, fewest_shards, needed_shards

TB = 10**12
ROLLS = [(number + 0.5) / 200 for number in range(200)]


def test_sets_get_bodies_in_proportion_to_what_is_free():
    assert Counter(choose_set({1: TB, 2: 3 * TB}, roll) for roll in ROLLS) == {1: 50, 2: 150}
    assert choose_set({1: 10}, 1 - 2**-53) == 1


def test_sets_that_were_not_measured_yet_share_alike():
    assert [choose_set({1: 0, 2: 0}, roll) for roll in (0.49, 0.51)] == [1, 2]


@given(sizes=st.lists(st.integers(0, 20), min_size=2, max_size=5).filter(any), data=st.data())
def test_the_bodies_of_a_bucket_fill_all_sets_alike(sizes, data):
    free = {set_id: size * TB for set_id, size in enumerate(sizes)}
    homes = range(data.draw(st.integers(1, len(sizes))))
    went = Counter(spread_body(home, homes, free, roll) for home in homes for roll in ROLLS)
    for set_id, size in enumerate(sizes):  # a set with nearly its share passes nothing on
        assert went[set_id] / went.total() == pytest.approx(size / sum(sizes), abs=0.1)


@pytest.mark.parametrize("free", [{0: 95, 1: 100, 2: 105}, {1: TB, 2: TB}, {0: 0, 1: 0, 2: 0}])
def test_no_body_leaves_its_home_where_sets_are_alike_or_nothing_is_known(free):
    assert {spread_body(0, (0, 1, 2), free, roll) for roll in ROLLS} == {0}


def layout_on(*sets):
    """A layout of 2+1 with these nodes for the positions of each set."""
    nodes = sorted({node for one in sets for node in one})
    return Layout(
        epoch=1, cluster=ClusterId(bytes(16)), system_set=0, k=2, m=1, codec="any",
        nodes=tuple(NodeEntry(NodeId(n), "") for n in nodes),
        sets=tuple(
            ErasureSet(set_id, tuple(Position(DriveId(bytes(16)), NodeId(node)) for node in one))
            for set_id, one in enumerate(sets)
        ),
    )  # fmt: skip


def test_no_body_is_spread_from_several_machines_to_a_single_one():
    layout = layout_on([1, 1, 1], [1, 2, 3])
    assert [equally_safe_sets(layout, home) for home in (0, 1)] == [{0, 1}, {1}]


@pytest.mark.parametrize(("k", "m"), [(1, 0), (1, 1), (2, 1), (2, 2), (3, 3), (4, 2), (5, 3)])
def test_a_body_beside_full_drives_survives_every_loss_that_the_code_does(k, m):
    n = k + m
    for full in range(n + 1):
        for away in range(n - full + 1):
            body_k = data_shards(k, m, live=n - full - away, full=full)
            if body_k is not None:
                holders = set(range(full, n))  # after those that were away have been repaired
                assert all(len(holders - set(lost)) >= body_k for lost in combinations(range(n), m))
                assert fewest_shards(k, n) <= needed_shards(body_k, k, n) <= n - full - away
    assert data_shards(k, m, live=n, full=0) == k

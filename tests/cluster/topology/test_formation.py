"""A new store uses all its drives. A code that cannot survive the loss of a machine is refused with alternatives."""

import re
from collections import Counter

import pytest
from hypothesis import given, settings, strategies as st

from cluster.base.errors import ConfigError
from cluster.base.ids import NodeId
from cluster.erasure.profile import Profile, parse_profile
from cluster.layout.levels import SUPPORTED_LEVEL
from cluster.layout.members import NodeEntry
from cluster.layout.validation import check_layout
from cluster.topology.formation import first_layout, interleave
from cluster.topology.tolerance import tolerates
from tests.support.topology.layouts import CLUSTER, drive, drive_ref


def shelves(*counts):
    """Returns that many drives for each node."""
    return {
        NodeId(i + 1): [drive_ref(i + 1, d).drive for d in range(c)] for i, c in enumerate(counts)
    }


def formed(counts, code=None, machines=None):
    nodes = {
        NodeEntry(node, "", machine=machine, supported_level=SUPPORTED_LEVEL): drives
        for (node, drives), machine in zip(
            shelves(*counts).items(), machines or [""] * len(counts), strict=True
        )
    }
    layout = first_layout(CLUSTER, nodes, code and parse_profile(code))
    check_layout(layout)
    return layout


def count_positions(layout):
    return Counter(one.drive for partition in layout.partitions for one in partition.positions)


def test_drives_are_taken_node_by_node():
    assert interleave(shelves(2, 1, 3)) == [
        drive_ref(1, 0), drive_ref(2, 0), drive_ref(3, 0), drive_ref(1, 1), drive_ref(3, 1), drive_ref(3, 2),
    ]  # fmt: skip


def test_exactly_n_drives_are_not_cut_into_partitions():
    (only,) = formed((2, 2, 2)).partitions
    assert [position.node for position in only.positions] == [1, 2, 3, 1, 2, 3]


@pytest.mark.parametrize(
    ("counts", "code", "chosen"),
    [
        ((4, 4, 4), "4+2", "4+2"),
        ((2, 2, 2, 2), "4+2", "4+2"),
        ((7,), "4+2", "4+2"),
        ((13,), None, "8+4"),
        ((8, 8, 8), None, "8+4"),
    ],
)
def test_any_number_of_drives_makes_one_set_that_fills_them_evenly(counts, code, chosen):
    layout = formed(counts, code)
    held = count_positions(layout)
    assert str(layout.code) == chosen
    assert len(held) == sum(counts)
    assert max(held.values()) < 1.05 * held.total() / len(held)
    assert all(p.is_settled and not p.learner for one in layout.partitions for p in one.positions)


@pytest.mark.parametrize(
    ("counts", "code", "message"),
    [
        ((3, 3), "4+2", "spread the drives evenly over 3 machines, or take 3.3"),
        ((2, 2, 2), "5+1", "over 6 machines, or take 4.2 or 3.3 or 3.2"),
        ((4, 1, 1), "4+2", "the loss of node 1.*the same number of drives"),
        ((2, 2), "4+0", "take 2.2"),
        ((2, 2), "4+2", "at least 6 drives, not 4: give more drives, or take 2.2"),
    ],
)
def test_a_code_that_does_not_fit_is_refused_with_alternatives(counts, code, message):
    with pytest.raises(ConfigError, match=message):
        formed(counts, code)


def test_nodes_of_one_machine_count_as_one():
    with pytest.raises(ConfigError, match="the loss of machine a"):
        formed((2, 2, 2), "4+2", machines=("a", "a", ""))
    (only,) = formed((1, 1, 2, 2), "4+2", machines=("a", "a", "", "")).partitions
    assert [position.node for position in only.positions] == [1, 3, 4, 2, 3, 4]


@settings(max_examples=40)
@given(st.lists(st.integers(1, 5), min_size=2, max_size=5), st.integers(1, 5), st.integers(0, 5))
def test_no_machine_holds_more_than_m_shards_and_every_code_named_works(counts, k, m):
    code = Profile(max(k, m), min(k, m))
    try:
        layouts = [formed(counts, str(code))]
    except ConfigError as error:
        has_enough_drives = sum(counts) >= code.n
        named = (
            re.findall(r"\d+\+\d+", str(error).partition("take")[2])
            if has_enough_drives
            else [None]
        )
        layouts = [formed(counts, other) for other in named]
    assert layouts
    assert all(tolerates(layout).read_nodes >= 1 for layout in layouts)


def test_the_drives_of_the_tests_are_distinct():
    assert len({drive(n) for n in range(3000)}) == 3000

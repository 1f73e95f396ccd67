"""Drives are dealt out evenly; a set that the loss of one machine would break is refused, with what would work."""

import pytest
from hypothesis import given, strategies as st

from cluster.base.errors import ConfigError
from cluster.base.ids import NodeId
from cluster.erasure.profile import Profile
from cluster.layout.document import Machines
from cluster.topology.formation import (
    TooManyPositionsError,
    form_pool,
    fullest_machine,
    interleave,
    workable_codes,
)
from tests.topology.layouts import drive, drive_ref


def shelves(*counts):
    """Drives per node."""
    return {
        NodeId(i + 1): [drive_ref(i + 1, d).drive for d in range(c)] for i, c in enumerate(counts)
    }


def test_drives_are_taken_node_by_node():
    assert interleave(shelves(2, 1, 3)) == [
        drive_ref(1, 0), drive_ref(2, 0), drive_ref(3, 0), drive_ref(1, 1), drive_ref(3, 1), drive_ref(3, 2),
    ]  # fmt: skip


def test_every_set_has_as_many_drives_of_a_node():
    sets = form_pool(shelves(4, 4, 4), Profile(4, 2), first_set=3, since=9)
    assert [s.set_id for s in sets] == [3, 4]
    assert [p.ref for p in sets[0].positions] == [
        drive_ref(1, 0), drive_ref(2, 0), drive_ref(3, 0), drive_ref(1, 2), drive_ref(2, 2), drive_ref(3, 2),
    ]  # fmt: skip
    assert all(p.since == 9 and p.voting and p.data_complete for s in sets for p in s.positions)


@pytest.mark.parametrize(
    ("counts", "code", "says"),
    [
        ((3, 3), (4, 2), "spread the drives evenly over 3 machines, or take 3.3"),
        ((2, 2, 2), (5, 1), "over 6 machines, or take 4.2 or 3.3 or 2.1"),
        ((6,), (4, 2), "over 3 machines, or force"),
        ((4, 1, 1), (4, 2), "the same number of drives"),
        ((2, 2), (4, 0), "take 2.2"),
    ],
)
def test_a_crowded_node_is_refused_with_what_would_work(counts, code, says):
    with pytest.raises(TooManyPositionsError, match=says):
        form_pool(shelves(*counts), Profile(*code))
    assert form_pool(shelves(*counts), Profile(*code), force=True)


def test_nodes_of_one_machine_count_as_one():
    machines = Machines({NodeId(1): "machine a", NodeId(2): "machine a"})
    with pytest.raises(TooManyPositionsError, match="4 of its 6 drives on machine a"):
        form_pool(shelves(2, 2, 2), Profile(4, 2), machines=machines)
    sets = form_pool(shelves(1, 1, 2, 2), Profile(4, 2), machines=machines)
    assert [p.node for p in sets[0].positions] == [1, 3, 4, 2, 3, 4]


def test_a_node_with_many_drives_gives_as_many_to_each_set():
    sets = form_pool(shelves(4, 2, 2, 2, 2), Profile(4, 2))
    assert [[p.node for p in s.positions].count(1) for s in sets] == [2, 2]


def test_drives_left_over_are_refused():
    with pytest.raises(ConfigError, match="6 or 12"):
        form_pool(shelves(3, 3, 1), Profile(4, 2))


@given(st.lists(st.integers(1, 6), min_size=1, max_size=6), st.integers(1, 5), st.integers(0, 5))
def test_no_node_holds_more_than_m_of_a_set_and_every_choice_named_works(counts, k, m):
    if k < m:
        k, m = m, k
    profile, given_drives = Profile(k, m), shelves(*counts)
    try:
        sets = form_pool(given_drives, profile)
    except TooManyPositionsError:
        for code in workable_codes(interleave(given_drives), profile, Machines()):
            assert form_pool(given_drives, code)
        return
    except ConfigError:
        assert sum(counts) % profile.n
        return
    placed = [p.drive for s in sets for p in s.positions]
    assert sorted(placed) == sorted(d for drives in given_drives.values() for d in drives)
    assert all(fullest_machine([p.ref for p in s.positions], Machines())[1] <= m for s in sets)


def test_the_drives_of_the_tests_are_distinct():
    assert len({drive(n) for n in range(3000)}) == 3000

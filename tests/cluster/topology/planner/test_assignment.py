"""The planner meets its aims: the failure-domain rule, usable space, few moves and few groups."""

import time
from collections import Counter
from random import Random

import attrs
import pytest
from hypothesis import given, settings, strategies as st

from cluster.topology.planner.assignment import assign
from cluster.topology.planner.domains import Domains
from cluster.topology.planner.forecast import moved_share, shares, usable_bytes
from cluster.topology.planner.model import Assignment, ShortageError
from cluster.topology.planner.water_filling import usable_bound
from tests.cluster.topology.planner.stores import (
    TB,
    machines,
    most_in_a_domain,
    on_sets,
    pair_rows,
    partly_moved,
    planned,
    tolerance,
)

THREE, FOUR = machines(*[[4, 4]] * 3), machines(*[[4, 4]] * 4)
SIX_BY_FOUR = machines(*[[8] * 4] * 6)
CODES = [(1, 0), (3, 0), (1, 1), (2, 1), (2, 2), (3, 2), (4, 2), (5, 3)]


def least_moved(disks, before, after):
    old, new = shares(disks, before), shares(disks, after)
    return sum(max(0, new[drive] - old[drive]) for drive in new)


def groups(assignment):
    return {frozenset(row) for row in assignment.partitions}


def moves(before, after):
    for rows in pair_rows(before, after):
        yield from (pair for pair in zip(*rows, strict=True) if pair[0] != pair[1])


# The usable TB are those of an exact minimum-cost flow with 256 partitions.
@pytest.mark.parametrize(
    ("old", "new", "usable_tb"),
    [
        (THREE, FOUR, 21.3),
        (FOUR, machines(*[[4, 4]] * 4, [8]), 25.6),
        (machines([4] * 6), machines([4] * 7), 18.6),
        (machines([2, 4, 4, 4, 8, 8]), machines([2, 4, 4, 4, 8, 8, 8, 12]), 27.9),
        (FOUR, THREE, 16.0),
        (SIX_BY_FOUR, SIX_BY_FOUR[1:], 122.2),
    ],
)
def test_a_change_gives_the_best_space_for_the_fewest_moves(old, new, usable_tb):
    before = planned(old)
    after = assign(new, before)
    assert usable_bytes(new, after) == pytest.approx(usable_tb * TB, rel=0.02)
    assert moved_share(before, after) == pytest.approx(least_moved(new, before, after))


@pytest.mark.parametrize(
    ("disks", "partitions"),
    [
        (THREE, 1),
        (machines([2, 4, 4, 4, 8, 8]), 1),
        (machines(*[[4] * 4] * 3), 2),
        (FOUR, 4),
        (SIX_BY_FOUR, 4),
    ],
)
def test_partitions_are_split_only_as_far_as_balance_requires(disks, partitions):
    assignment = planned(disks)
    assert len(assignment.partitions) == len(groups(assignment)) == partitions


@pytest.mark.parametrize(
    ("sizes", "code", "most"),
    [
        ([[4] * 8], (4, 2), 6),
        ([[4] * 4, [4] * 4], (3, 3), 3),
        ([[4] * 8, [4] * 2, [4] * 2], (4, 2), 2),
        ([[4] * 4, [4], [4]], (2, 1), 1),
        ([[4] * 4, [4]], (1, 1), 1),
        ([[4] * 4, [4], [4], [4]], (2, 2), 1),  # with two, a write would lose its majority
        ([[4] * 4, [4], [4]], (2, 2), 2),
    ],
)
def test_a_machine_holds_no_more_shards_than_may_be_lost(sizes, code, most):
    disks = machines(*sizes)
    assert most_in_a_domain(disks, planned(disks, *code), "machine") == most


def test_machines_whose_loss_cannot_be_survived_cost_no_space():
    disks = machines([4] * 13, [1])
    assert usable_bytes(disks, planned(disks, 8, 4)) > 0.97 * 53 * TB * 8 / 12


def test_a_code_without_parity_gives_up_no_space_for_the_rule():
    disks = machines([4] * 7, [4])
    assert usable_bytes(disks, planned(disks, 2, 0)) == 32 * TB


def test_naming_zones_makes_the_store_survive_the_loss_of_a_zone():
    sizes = [[4, 4]] * 6
    disks = machines(*sizes, zones="aabbcc")
    before = on_sets(disks[:6], disks[6:])
    assert assign(machines(*sizes), before) == before
    assert tolerance(disks, before).write_zones == 0
    assert tolerance(disks, assign(disks, before)).write_zones == 1


@pytest.mark.parametrize(
    ("count", "drives", "code", "survived"),
    [(6, 4, (4, 2), 2), (12, 3, (8, 4), 4), (6, 4, (8, 4), 2)],
)
def test_adding_and_removing_a_machine_keeps_a_tolerance_of_several(count, drives, code, survived):
    more = machines(*[[4] * drives] * (count + 1))
    assignment = planned(more[:-drives], *code)
    for disks in more[:-drives], more, more[drives:]:
        before, assignment = assignment, assign(disks, assignment)
        assert tolerance(disks, assignment).read_nodes == survived
        assert usable_bytes(disks, assignment) > 0.96 * usable_bound(Domains(disks), assignment)
        assert moved_share(before, assignment) <= 1.1 * least_moved(disks, before, assignment)


def test_a_further_zone_keeps_a_tolerance_of_several():
    disks = machines(*[[4, 4]] * 14, zones="aabbccddeeffgg")
    assert tolerance(disks, assign(disks, planned(disks[:-4]))).read_zones == 2


def test_an_empty_disk_gets_data_even_without_a_gain():
    disks = machines([4, 4, 4], [4, 4], [4, 4])
    assert all(shares(disks, assign(disks, planned(THREE))).values())


def test_nothing_moves_for_a_tiny_gain():
    before = planned(machines([4] * 7))
    assert assign(machines([4.02] + [4] * 5 + [3.99]), before) == before


@pytest.mark.parametrize(
    ("sizes", "moved"),
    [
        ([[4, 4]] * 7, 1 / 7),
        # The first partition is at its limit on the first machine, so that it must displace the second.
        ([[4, 4, 4]] + [[4, 4]] * 5, 4 / 39),
    ],
)
def test_several_partitions_are_balanced_together(sizes, moved):
    old, disks = machines(*[[4, 4]] * 6), machines(*sizes)
    before = on_sets(old[:6], old[6:])
    after = assign(disks, before)
    assert usable_bytes(disks, after) > 0.98 * len(disks) * 4 * TB / 1.5
    assert moved_share(before, after) < 1.1 * 1.5 * moved


def test_a_half_finished_change_goes_on_with_the_remaining_moves():
    old, disks = machines(*[[8] * 4] * 5), machines(*[[8] * 4] * 5, [8, 8, 12])
    before = planned(old)
    after = assign(disks, before)
    half = partly_moved(before, after, Random(1))
    assert moved_share(half, assign(disks, half)) == pytest.approx(
        moved_share(half, after), rel=0.1
    )


def test_a_repair_spreads_over_all_machines():
    before, disks = planned(SIX_BY_FOUR), SIX_BY_FOUR[1:]
    after = assign(disks, before)
    assert len({new[:1] for _, new in moves(before, after)}) == 6
    assert usable_bytes(disks, after) > 120 * TB


def test_a_repair_prefers_an_empty_disk_and_does_not_split_for_it():
    disks = machines(*[[8] * 4] * 6, [8])[1:]
    before = planned(SIX_BY_FOUR)
    assert list(moves(before, assign(disks, before))) == [(b"0.0", b"6.0")]


def test_too_few_disks_are_refused():
    with pytest.raises(
        ShortageError, match=r"To use the code 4\+2, the store needs 1 more drive\."
    ):
        assign(THREE[1:], planned(THREE))


@st.composite
def changes(draw):
    """Draws disks, and an assignment that lies on them and on others without regard to any rule."""
    k, m = draw(st.sampled_from(CODES))
    sizes = st.lists(st.sampled_from([2, 4, 4, 8]), min_size=1, max_size=4)
    sizes = draw(st.lists(sizes, min_size=1, max_size=6))
    sizes[0] += [4] * (k + m - sum(map(len, sizes)))
    disks = machines(*sizes, zones=draw(st.sampled_from(["", "ab", "abc", ("a", "b", "")])))
    random = Random(draw(st.integers(0, 1000)))
    ids = [disk.id for disk in disks] + [b"gone", b"dead"]
    rows = tuple(tuple(random.sample(ids, k + m)) for _ in range(random.choice([1, 2, 8])))
    return disks, Assignment(k, m, rows)


def obeys_the_rule(disks, assignment):
    domains = Domains(disks)
    rule = domains.rule(assignment.k, assignment.m)
    return all(
        max(Counter(domain_of[domains.index[drive]] for drive in row).values()) <= limit
        for row in assignment.partitions
        for domain_of, limit in (
            (domains.machine_of, rule.per_machine),
            (domains.zone_of, rule.per_zone),
        )
    )


def assert_well_formed(disks, before, after):
    assert (before.k, before.m) == (after.k, after.m)
    for was, row in pair_rows(before, after):
        assert len(set(row) & {disk.id for disk in disks}) == after.n
        assert all(row[i] == drive for i, drive in enumerate(was) if drive in row)


@settings(max_examples=40)
@given(changes())
def test_any_assignment_becomes_valid_balanced_and_stable(change):
    disks, before = change
    after = assign(disks, before)
    assert_well_formed(disks, before, after)
    assert obeys_the_rule(disks, after)
    assert 0.9 < usable_bytes(disks, after) / usable_bound(Domains(disks), after) < 1.01
    assert assign(disks, after) == after
    assert assign(disks[::-1], before) == after


@settings(max_examples=40)
@given(changes(), st.integers(0, 1000))
def test_the_rule_holds_after_any_subset_of_the_moves(change, seed):
    disks, assignment = change
    before = assign(disks, assignment)
    random = Random(seed)
    resized = [attrs.evolve(disk, capacity=random.randint(1, 8) * TB) for disk in disks]
    half = partly_moved(before, assign(resized, before), random)
    assert obeys_the_rule(disks, half)


@pytest.mark.long
def test_a_hundred_machines_are_planned_in_seconds():
    disks, more = machines(*[[8] * 12] * 100), machines(*[[8] * 12] * 101)
    assignment = on_sets(disks[:72:12])
    for step in (disks, more, more[1:]):
        start = time.process_time()
        before, assignment = assignment, assign(step, assignment)
        assert time.process_time() - start < 10
        assert usable_bytes(step, assignment) > 0.97 * len(step) * 8 * TB / 1.5
        assert moved_share(before, assignment) < 1.1 * least_moved(step, before, assignment)
        assert tolerance(step, assignment).read_nodes == 2
        # There are 200 at first. The new machine may hold one shard of a partition, so each of its 480 makes another.
        assert len(groups(assignment)) < 750
        assert all(shares(step, assignment).values())

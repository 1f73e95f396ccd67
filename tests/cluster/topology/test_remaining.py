"""The reported tolerance is never higher than what the existing objects survive."""

from itertools import combinations

import pytest
from hypothesis import given, strategies as st
from msgspec.structs import replace

from cluster.drives.drive import SAMPLED_HINTS, Backlog
from cluster.topology.remaining import remaining_tolerance
from tests.support.topology.drive_reports import ACTIVE, FULL, LAYOUT, MISSING, status
from tests.support.topology.layouts import make_layout


def drives(**others):
    """Returns six drives, which are healthy unless specified otherwise."""
    return [others.get(f"d{number}", status(number)) for number in range(6)]


@pytest.mark.parametrize(
    ("some", "reads", "writes"),
    [
        ({}, 2, 2),
        ({"d1": status(1, MISSING)}, 1, 1),
        ({"d1": status(1, MISSING), "d4": status(4, MISSING)}, 0, 0),
        ({f"d{n}": status(n, MISSING) for n in (1, 2, 4)}, -1, -1),
        ({"d1": status(1, repair=7)}, 1, 2),  # of any object, one shard may be missing
        ({"d1": status(1, MISSING), "d2": status(2, repair=1)}, 0, 1),
        # Three shards are missing, and they may all belong to one object.
        ({f"d{n}": status(n, repair=1) for n in (1, 2, 4)}, None, 2),
        ({"d0": status(0, hints=True)}, None, 2),  # some drive has yet to learn what it lacks
        ({"d0": status(0, hints=True), "d1": status(1, MISSING)}, 1, 1),
        ({"d1": status(1, FULL)}, 2, 1),
    ],
)
def test_the_tolerance_follows_from_the_reports_of_the_drives(some, reads, writes):
    counts = remaining_tolerance(LAYOUT, drives(**some), can_read=True, can_write=writes >= 0)
    assert (counts.read_drives, counts.write_drives) == (reads, writes)
    assert (
        remaining_tolerance(
            LAYOUT, drives(**some), can_read=True, can_write=writes >= 0, objects_only=True
        )
        == counts
    )


@pytest.mark.parametrize(
    ("down", "with_hints", "reads"),
    [
        ({0}, {3}, 1),
        ({0, 1}, {2, 3, 4, 5}, 0),
        ({0}, {8}, None),  # they share no partition, so the hint is for another drive
        (set(), {3}, None),
    ],
)
def test_hints_for_an_absent_drive_do_not_count_against_other_partitions(down, with_hints, reads):
    nine = make_layout(1, 9, 7, 2).partitions[0].positions
    halves = tuple(
        replace(LAYOUT.partitions[0], index=index, bits=1, positions=positions)
        for index, positions in enumerate((nine[:6], nine[3:]))
    )
    statuses = [
        replace(status(0, MISSING if n in down else ACTIVE, hints=n in with_hints), drive=one.drive)
        for n, one in enumerate(nine)
    ]
    layout = replace(LAYOUT, partitions=halves)
    assert remaining_tolerance(layout, statuses, can_read=True, can_write=True).read_drives == reads


def test_a_drive_that_is_behind_counts_while_another_is_down():
    hinting = replace(status(0, hints=True), backlog=Backlog(behind={status(2).drive: 1}))
    assert remaining_tolerance(LAYOUT, drives(d0=hinting, d1=status(1, MISSING))).read_drives == 0


@pytest.mark.parametrize(("hints", "reads"), [(SAMPLED_HINTS, 1), (SAMPLED_HINTS + 1, None)])
def test_only_the_drive_that_is_behind_counts_if_all_hints_were_sampled(hints, reads):
    backlog = Backlog(hints=hints, behind={status(2).drive: 1})
    hinting = replace(status(0, hints=True), backlog=backlog)
    assert remaining_tolerance(LAYOUT, drives(d0=hinting)).read_drives == reads


def test_a_full_set_counts_for_reads_and_its_writes_fail():
    full = {f"d{number}": status(number, FULL) for number in range(6)}
    counts = remaining_tolerance(LAYOUT, drives(**full), can_read=True, can_write=False)
    assert (counts.read_drives, counts.write_drives, counts.drives) == (2, -1, 2)
    assert (
        remaining_tolerance(LAYOUT, drives(**full), can_read=True, can_write=True).write_drives == 0
    )  # others take them


@given(
    st.lists(st.sets(st.integers(0, 5), max_size=2), max_size=5),
    st.sets(st.integers(0, 5), max_size=2),
)
def test_the_reported_tolerance_never_exceeds_the_true_one(objects, down):
    """`objects` lists, for each object, the positions that lack its shard."""
    found = remaining_tolerance(
        LAYOUT,
        [
            status(n, MISSING if n in down else ACTIVE, sum(n in lacking for lacking in objects))
            for n in range(6)
        ],
        can_read=True,
        can_write=True,
    ).read_drives
    left = set(range(6)) - down
    survived = [
        losses
        for losses in range(7)
        if all(
            len(left - set(lost) - lacking) >= LAYOUT.k
            for lost in combinations(sorted(left), min(losses, len(left)))
            for lacking in [*objects, set()]
        )
    ]
    assert found is None or found <= max(survived, default=-1)

"""Forecasts of space, tolerance and moves, and the advice on what is lacking."""

import pytest

from cluster.topology.planner.assignment import assign
from cluster.topology.planner.forecast import (
    moved_share,
    next_purchase,
    shares,
    shortage,
    usable_bytes,
)
from cluster.topology.planner.model import Assignment, Disk, Purchase
from tests.cluster.topology.planner.stores import TB, machines, on_sets, planned, tolerance

THREE = machines(*[[4, 4]] * 3)


def test_the_smallest_disk_of_a_set_limits_the_space():
    disks = machines([2, 4, 4, 4, 8, 8, 1])
    assignment = on_sets(disks[:6])
    assert list(shares(disks, assignment).values()) == [0.25] * 6 + [0]
    assert usable_bytes(disks, assignment) == 8 * TB


def test_a_split_moves_nothing():
    whole = Assignment(1, 1, ((b"a", b"b"),))
    split = Assignment(1, 1, ((b"a", b"b"), (b"a", b"b")))
    moved = Assignment(1, 1, ((b"a", b"b"), (b"a", b"c")))
    assert moved_share(whole, split) == 0
    assert moved_share(whole, moved) == moved_share(moved, whole) == 0.5


@pytest.mark.parametrize(
    ("disks", "code", "gone", "read", "write"),
    [
        (THREE, (4, 2), 0, (2, 1, 0), (2, 1, 0)),
        (THREE, (4, 2), 1, (1, 0, 0), (1, 0, 0)),
        (THREE, (4, 2), 3, (-1, -1, -1), (-1, -1, -1)),
        (machines(*[[4]] * 6, zones="abc"), (4, 2), 0, (2, 2, 1), (2, 2, 1)),
        (machines([4, 4], [4, 4]), (2, 2), 0, (2, 1, 0), (1, 0, 0)),
        (machines([4], [4]), (1, 1), 0, (1, 1, 0), (0, 0, 0)),
        (machines([4], [4], [4]), (3, 0), 0, (0, 0, 0), (0, 0, 0)),
    ],
)
def test_tolerance(disks, code, gone, read, write):
    found = tolerance(disks[gone:], on_sets(disks, k=code[0], m=code[1]))
    assert (found.read_drives, found.read_nodes, found.read_zones) == read
    assert (found.write_drives, found.write_nodes, found.write_zones) == write


@pytest.mark.parametrize(
    ("disks", "user_tb", "sentence"),
    [
        (THREE, 16, None),
        (THREE, 18, "To hold its data, the store needs 1.8 TiB more usable space."),
        (
            machines([4] * 3, [4] * 3),
            1,
            "To survive the loss of a machine, the store needs 1 more machine with 2 drives.",
        ),
        (
            machines([4] * 6),
            1,
            "To survive the loss of a machine, the store needs 2 more machines with 2 drives each.",
        ),
    ],
)
def test_a_shortage_says_what_is_lacking(disks, user_tb, sentence):
    old = machines(*[[4]] * 6)  # survives two machines, which is more than the rule promises
    before = planned(old)
    lack = shortage(disks, assign(disks, before), user_tb * TB, tolerance(old, before))
    assert (lack and lack.describe()) == sentence


def test_a_shortage_of_zones_or_drives():
    old, disks = (machines(*[[4, 4]] * 3, zones=zones) for zones in ("abc", "ab"))
    assignment = planned(old)
    lack = shortage(disks, assignment, 0, tolerance(old, assignment))
    assert (lack.missing, lack.unit, lack.drives_each) == (1, "zones", 2)
    assert shortage(disks, assignment, 0, None) is None
    assert shortage(disks[2:], assignment, 0, None).missing == 2


@pytest.mark.parametrize(
    ("disks", "tb", "machine", "zone"),
    [
        (machines([8, 8], [8, 8], [4, 4]), 8, b"2", ""),
        (machines([4] * 3, [4] * 3, [4] * 2), 4, b"2", ""),
        (machines([8] * 4, [8] * 2, [8] * 2), 8, None, ""),
        (machines([8] * 4, [8] * 2, [8] * 2, zones="abc"), 8, None, None),
    ],
)
def test_the_next_purchase_gains_what_it_promises(disks, tb, machine, zone):
    before = planned(disks)
    offer = next_purchase(disks, before)
    assert offer == Purchase(
        capacity=tb * TB, machine=machine, zone=zone, gain_bytes=offer.gain_bytes
    )
    more = [*disks, Disk(b"new", machine or b"new", "new" if zone is None else zone, tb * TB)]
    promised = usable_bytes(disks, before) + offer.gain_bytes
    assert usable_bytes(more, assign(more, before)) == pytest.approx(promised, rel=0.03)


def test_no_purchase_is_advised_if_no_space_is_stranded():
    assert next_purchase(THREE, planned(THREE)) is None

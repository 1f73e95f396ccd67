"""Tests which erasure code is advised for given disks."""

import pytest
from hypothesis import given, strategies as st

from cluster.erasure.profile import DEFAULT_CODES
from cluster.topology.planner.code_advice import advise_code
from cluster.topology.planner.model import Disk
from tests.cluster.topology.planner.stores import machines


def advised(sizes, code):
    found = advise_code(machines(*sizes), *code)
    return found and (found[1].k, found[1].m)


@pytest.mark.parametrize(
    ("sizes", "code", "expected"),
    [
        ([[1]], (1, 0), None),
        ([[1, 1]], (1, 0), (1, 1)),
        ([[1] * 3], (1, 0), (2, 1)),
        ([[1] * 3], (1, 1), (2, 1)),
        ([[1] * 6], (1, 0), (4, 2)),
        ([[1] * 6], (2, 1), (4, 2)),
        ([[1] * 6], (4, 2), None),
        ([[1] * 2] * 3, (4, 2), None),
        ([[1] * 3] * 3, (2, 1), (6, 3)),
        ([[1] * 8], (4, 2), None),  # 6+2 would leave no drive to rebuild on
        ([[1] * 9], (4, 2), (6, 2)),
        ([[1]] * 12, (4, 2), (8, 3)),
        ([[1] * 4] * 3, (8, 4), None),
        ([[1] * 4] * 3, (10, 2), (6, 3)),  # it costs space, but survives the loss of a machine
        ([[1] * 5], (4, 2), None),  # a drive has failed
    ],
)
def test_the_advised_code_fits_the_disks(sizes, code, expected):
    assert advised(sizes, code) == expected


@given(
    st.lists(st.lists(st.sampled_from([1, 4]), min_size=1, max_size=4), min_size=1, max_size=6),
    st.sampled_from(sorted(DEFAULT_CODES.values())),
)
def test_following_the_advice_once_is_enough(sizes, code):
    if (better := advised(sizes, code)) is not None:
        assert advised(sizes, better) is None


def test_no_code_is_advised_that_makes_the_loss_of_a_zone_fatal():
    disks = [Disk(b"%d" % n, b"%d" % n, zone, 10**12) for n, zone in enumerate("aabc")]
    assert advise_code(disks, 2, 1) is None

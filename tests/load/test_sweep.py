"""The verdicts and the page of the sweep. `make load` runs its cells."""

import attrs
import pytest

from tests.load.cells import CPU, DISK, LINK, Cell, Result, find_problems
from tests.load.page import HEADER, PAGE, render_row, with_row

FULL, SLOW_LINK = Cell(3, "full"), Cell(3, LINK, 10)
GOOD = Result(
    mib_per_second=5, failures={}, slow_downs=0, named={}, destroyed=1, acknowledged=9, lost=0
)


def test_a_cell_slows_one_part_or_all():
    assert SLOW_LINK.slowness(LINK, 3) == [1, 1, 10]
    assert SLOW_LINK.slowness(CPU, 3) == FULL.slowness(LINK, 3) == [1, 1, 1]
    assert Cell(3, "all", 2).slowness(DISK, 6) == [2] * 6


@pytest.mark.parametrize(
    ("changes", "problems"),
    [
        ({"slow_downs": 3}, []),
        ({"destroyed": 2, "named": {2: "slow"}}, []),
        ({"destroyed": 2}, ["redundancy reduced without a named cause"]),
        ({"destroyed": None}, ["redundancy reduced without a named cause"]),
        ({"named": {0: "down"}}, ["wrong machine named"]),
        ({"has_status": False}, ["no status"]),
        ({"lost": 1}, ["objects lost"]),
        ({"failures": {"TimeoutError": 1}}, ["requests failed"]),
        ({"mib_per_second": 0}, ["no progress"]),
    ],
)
def test_the_verdict(changes, problems):
    assert find_problems(SLOW_LINK, attrs.evolve(GOOD, **changes)) == problems


def test_a_row_replaces_only_that_of_its_cell():
    text, _ = PAGE.read_text().split(HEADER)
    page = text + HEADER
    rows = render_row(SLOW_LINK, None), render_row(FULL, GOOD), render_row(SLOW_LINK, GOOD)
    for row in rows:
        page = with_row(page, row)
    assert page == f"{text}{HEADER}{rows[1]}\n{rows[2]}\n"

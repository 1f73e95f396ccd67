"""The verdicts and the page of the sweep. `make load` runs its cells."""

import attrs
import pytest

from tests.load.bystander import BYSTANDER_CELLS, Comparison, Service
from tests.load.cells import AT_SLOW_MACHINE, CPU, DISK, LINK, Cell, Result, find_problems
from tests.load.page import (
    BYSTANDER_HEADER,
    HEADER,
    PAGE,
    render_bystander_row,
    render_row,
    with_row,
)

FULL, SLOW_LINK = Cell(3, "full"), Cell(3, LINK, 10)
GOOD = Result(
    mib_per_second=5, failures={}, slow_downs=0, named={}, destroyed=1, acknowledged=9, lost=0
)
SERVED = Service(
    hostile_requests=100,
    median_get_seconds=0.01,
    longest_get_seconds=0.1,
    longest_upload_seconds=2,
    failures={},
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


@pytest.mark.parametrize(
    ("cell", "failure", "problems"),
    [
        (Cell(3, CPU, 100), "TimeoutError" + AT_SLOW_MACHINE, []),
        (Cell(3, CPU, 100), "TimeoutError", ["requests failed"]),
        (Cell(3, CPU, 100), "InternalError" + AT_SLOW_MACHINE, ["requests failed"]),
        (Cell(3, CPU, 10), "TimeoutError" + AT_SLOW_MACHINE, ["requests failed"]),
        (Cell(3, LINK, 100), "TimeoutError" + AT_SLOW_MACHINE, ["requests failed"]),
    ],
)
def test_only_the_clients_of_a_machine_with_almost_no_cpu_may_time_out(cell, failure, problems):
    assert find_problems(cell, attrs.evolve(GOOD, failures={failure: 1})) == problems


@pytest.mark.parametrize(
    ("our_seconds", "minio_seconds", "problems"),
    [(0.5, 0.1, []), (0.51, 0.1, ["slow GET"]), (2, 1, []), (2.1, 1, ["slow GET"])],
)
def test_the_verdict_on_the_longest_get(our_seconds, minio_seconds, problems):
    ours = attrs.evolve(SERVED, longest_get_seconds=our_seconds)
    minio = attrs.evolve(SERVED, longest_get_seconds=minio_seconds)
    assert Comparison(ours, minio).find_problems() == problems


@pytest.mark.parametrize(
    ("changes", "problems"),
    [
        ({"longest_upload_seconds": 4}, []),
        ({"longest_upload_seconds": 4.1}, ["slow upload"]),
        ({"failures": {"SlowDown": 2}}, ["2 SlowDown"]),
    ],
)
def test_the_verdict_on_a_bystander(changes, problems):
    assert Comparison(attrs.evolve(SERVED, **changes), SERVED).find_problems() == problems


def test_a_row_replaces_only_that_of_its_cell():
    page = f"Before\n\n{HEADER}\nBetween\n\n{BYSTANDER_HEADER}"
    rows = render_row(SLOW_LINK, None), render_row(FULL, GOOD), render_row(SLOW_LINK, GOOD)
    beside = render_bystander_row(BYSTANDER_CELLS[0], Comparison(SERVED, SERVED))
    for row in beside, *rows:
        page = with_row(page, row)
    first_table = f"{HEADER}{rows[1]}\n{rows[2]}\n"
    assert page == f"Before\n\n{first_table}\nBetween\n\n{BYSTANDER_HEADER}{beside}\n"


def test_the_page_has_both_tables():
    assert HEADER in PAGE.read_text()
    assert BYSTANDER_HEADER in PAGE.read_text()

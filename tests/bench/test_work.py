"""Requests stay within their budgets of work."""

import tomllib

import pytest

from tests.bench.counted_node import COUNTED
from tests.bench.growth import EXCEPTIONS, find_growth
from tests.bench.work import LARGE, RECORDED, STORES, find_excesses, main


def test_one_more_hand_off_or_a_fifth_more_calls_exceed_the_budget():
    recorded = {"get-4k": [500, 0, 0, 0, 0, 4]}
    assert not list(find_excesses({"get-4k": [550, 0, 0, 0, 0, 5]}, recorded))
    assert list(find_excesses({"get-4k": [600, 0, 1, 0, 0, 4]}, recorded)) == [
        "get-4k: 600 calls instead of 500",
        "get-4k: 1 hand-offs instead of 0",
    ]


def test_every_store_and_kind_of_work_has_a_budget():
    recorded = tomllib.loads(RECORDED.read_text())
    assert recorded.keys() == {*STORES, LARGE}
    assert all(recorded["three-nodes"]["put-1m"]), f"one of {COUNTED} was renamed"


def test_only_exceptions_may_cost_more_than_twice_as_much_in_the_large_store():
    columns = [[500, 0, 300], [1000, 8, 601]]
    found = {"get-4k": columns, "remove-user": columns}
    assert list(find_growth(found)) == ["get-4k: 601 µs of CPU instead of 300"]
    recorded = tomllib.loads(RECORDED.read_text())[LARGE]
    assert not list(find_growth(recorded))
    assert all(any(find_growth({"": recorded[name]})) for name in EXCEPTIONS)


@pytest.mark.long
@pytest.mark.e2e
def test_requests_cost_at_most_twice_as_much_in_the_large_store():
    assert main([LARGE]) == 0


@pytest.mark.long
@pytest.mark.e2e
def test_requests_to_one_drive_stay_within_their_budgets():
    """The other stores have more timers, which add to the counts while other tests keep the machine busy."""
    assert main(["one-drive"]) == 0

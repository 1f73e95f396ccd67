"""The status tells the truth while the store changes its shape, and the oracle notices when it does not."""

from functools import partial

import pytest

from cluster.topology import planning, remaining, tolerance
from cluster.topology.planner.assignment import assign
from tests.sim.reshaping import scenario
from tests.sim.seeds import find_violation, sweep

pytestmark = [pytest.mark.sim, pytest.mark.slow]
growth = partial(scenario, shape=(1, 3, 2, 1), episodes=[["add_machines"]])
renewal = partial(scenario, shape=(3, 2, 2, 1), episodes=[["renew_drives"]])
outage = partial(scenario, shape=(3, 2, 4, 2), episodes=[["add_drives", "switch_off"]])


@pytest.mark.parametrize("case", [growth, outage], ids=["growth", "outage"])
def test_the_status_is_true_in_the_middle_of_a_move(case):
    sweep(case, [0])


def test_the_oracle_finds_a_status_that_counts_shards_before_they_have_moved(monkeypatch):
    find_holders = tolerance.find_holders
    monkeypatch.setattr(tolerance, "find_holders", lambda position: find_holders(position)[:1])
    find_violation(growth, range(5), "the status claims")


@pytest.mark.long
def test_the_oracle_finds_a_planner_that_ignores_where_retiring_drives_are(monkeypatch):
    monkeypatch.setattr(planning, "assign", lambda disks, spaces, _: assign(disks, spaces))
    find_violation(renewal, range(10), "fell to 0")


@pytest.mark.long
def test_the_oracle_finds_a_status_that_overlooks_what_a_drive_has_missed(monkeypatch):
    monkeypatch.setattr(remaining, "_find_lacking", lambda *_: set())
    find_violation(outage, range(10), "the status claims")

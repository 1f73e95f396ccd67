"""The status tells the truth while the store changes its shape, and the oracle notices when it does not."""

from functools import partial

import pytest
import trio

from cluster.base.ids import DriveId
from cluster.layout.members import DriveEntry
from cluster.topology import planning, remaining, tolerance
from cluster.topology.changes.drive_list import list_drives
from cluster.topology.planner.assignment import assign
from tests.sim.reshaping import ReshapingWorld, scenario
from tests.sim.seeds import find_violation, sweep
from tests.support.sim.run import simulate

pytestmark = [pytest.mark.sim, pytest.mark.slow]
growth = partial(scenario, shape=(1, 3, 2, 1), episodes=[["add_machines"]])
renewal = partial(scenario, shape=(3, 2, 2, 1), episodes=[["renew_drives"]])
outage = partial(scenario, shape=(3, 2, 4, 2), episodes=[["add_drives", "switch_off"]])


@pytest.mark.long
@pytest.mark.parametrize("case", [growth, outage], ids=["growth", "outage"])
def test_the_status_is_true_in_the_middle_of_a_move(case):
    sweep(case, [0])


def test_the_oracle_finds_a_status_that_counts_shards_before_they_have_moved(monkeypatch):
    find_holders = tolerance.find_holders
    monkeypatch.setattr(tolerance, "find_holders", lambda position: find_holders(position)[:1])
    find_violation(growth, range(5), "the status claims")


@pytest.mark.long
def test_the_oracle_finds_a_planner_that_ignores_where_retiring_drives_are(monkeypatch):
    monkeypatch.setattr(planning, "assign", lambda disks, present, _: assign(disks, present))
    find_violation(renewal, range(10), "fell to 0")


@pytest.mark.long
def test_the_oracle_finds_a_status_that_overlooks_what_a_drive_has_missed(monkeypatch):
    monkeypatch.setattr(remaining, "_find_lacking", lambda *_: set())
    find_violation(outage, range(10), "the status claims")


def test_a_retired_drive_leaves_the_layout_when_a_peer_of_the_rebalancer_has_removed_it():
    async def remove_a_drive(rng, trace):
        async with trio.open_nursery() as nursery:
            world = ReshapingWorld(rng, nursery, trace, (3, 1, 2, 1))
            await world.wait_converged()
            core = next(p.core for p in world.processes.values() if not p.core.rebalancer.is_acting)
            # This is what remains of a drive that was replaced.
            entry = DriveEntry(DriveId(rng.randbytes(16)), core.me, 1 << 40, "retiring")
            await core.agreement.propose(core.registers, partial(list_drives, entries=[entry]))
            assert entry in world.follow().drives
            await trio.sleep(310)  # until the drives have been measured again
            assert entry.drive not in world.follow().entries
            nursery.cancel_scope.cancel()

    simulate(remove_a_drive, seed=0)

"""Load costs time, never redundancy, and the status is true whatever is slow (I37)."""

from random import Random

import pytest

from cluster.engine.rows.register_rows import RegisterRows
from cluster.node.recent_writes import RecentWrites
from cluster.objects.write.staging import Staging
from tests.sim.overload import MI, Load, draw_load, overload
from tests.support.sim.mutants import edited

pytestmark = pytest.mark.sim
long = pytest.mark.long


@pytest.mark.parametrize(
    "load",
    [
        pytest.param(Load(size=200_000, clients=60, seconds=5), id="small"),
        pytest.param(Load(size=8 * MI, link_rate=6e6, seconds=1), id="large", marks=long),
        pytest.param(Load(machines=5), id="five machines", marks=long),
        pytest.param(Load(link_rate=2e5), id="all links slow", marks=long),
        pytest.param(Load(disk_rate=2e5), id="all disks slow", marks=long),
        pytest.param(Load(slow_link=2), id="half a link", marks=long),
        pytest.param(Load(disk_rate=1e6, slow_disk=2), id="half a disk", marks=long),
    ],
)
def test_a_busy_cluster_stores_every_shard_once(load):
    outcome = overload(load)
    assert (set(outcome.shards), outcome.errors, outcome.warnings) == ({6}, [], set())
    assert outcome.spare_machines == {1}
    assert outcome.sent < (1.1 if load.machines == 3 else 1.35)


@long
@pytest.mark.parametrize("machines", [3, 5])
@pytest.mark.parametrize(("part", "name"), [("slow_link", "node "), ("slow_disk", "drive ")])
def test_a_part_that_is_far_slower_is_named_and_does_not_set_the_pace(machines, part, name):
    load = Load(machines=machines, disk_rate=2e6, clients=8, seconds=20, **{part: 100})
    outcome = overload(load)
    assert not outcome.errors
    assert any(warning.startswith(name) for warning in outcome.warnings)
    assert outcome.rate > load.link_rate / 4


@long
@pytest.mark.parametrize("seed", range(8))
def test_no_request_fails_whatever_is_slow(seed):
    assert not overload(draw_load(Random(seed)), seed).errors


@long
def test_a_put_that_waits_only_for_its_quorum_is_caught():
    wait = "self._active <= self._durable"
    with edited(Staging.close, wait, "len(self._durable) >= self._needed"):
        assert 5 in overload(Load(size=200_000, seconds=1)).shards


LATE_RECORDS = Load(size=200_000, clients=4, slow_commits=True)


def without_reports_of_writers():
    return edited(RecentWrites.apply, "list(map(correct, drives))", "drives")


def without_hints_in_accepts():
    """Makes the drives store hints only when the writer sends them, as those of version 1.3 do during an upgrade."""
    return edited(RegisterRows._write_dependents, "if write.left_out:", "if False:")


@long
@pytest.mark.parametrize("mutant", [without_reports_of_writers, without_hints_in_accepts])
def test_the_status_learns_of_a_left_out_shard_in_either_way(mutant):
    with mutant():
        assert 5 in overload(LATE_RECORDS).shards


@long
def test_a_status_that_learns_of_it_in_neither_way_is_caught():
    assert 5 in overload(LATE_RECORDS).shards
    with (
        without_reports_of_writers(),
        without_hints_in_accepts(),
        pytest.RaisesGroup(pytest.RaisesExc(AssertionError, match="I37"), flatten_subgroups=True),
    ):
        overload(LATE_RECORDS)

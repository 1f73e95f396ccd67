"""A cluster grows from one node to three under load, and then tolerates the loss of a node."""

import pytest
from msgspec.structs import replace

from cluster.layout.partitions import SYSTEM
from cluster.objects.context import StoreContext
from cluster.topology.changes.system_set import choose_system_drives
from tests.sim import growing
from tests.sim.growing import scenario
from tests.sim.seeds import find_violation, sweep_until_covered
from tests.support.sim.run import simulate

pytestmark = [pytest.mark.sim, pytest.mark.slow]
TRIES = 60


@pytest.mark.long  # the simpler worlds show it, too
def test_the_same_seed_gives_the_same_trace():
    assert simulate(scenario, seed=3).digest == simulate(scenario, seed=3).digest


@pytest.mark.long  # a search through random runs
def test_every_step_is_taken():
    steps = {"join", "pool", "move", "switch", "system"}
    sweep_until_covered(scenario, range(12), steps, lambda world: world.changes, "growing")


@pytest.mark.long  # test_takeovers.py shows the same at once
def test_a_system_set_that_takes_over_at_once_is_caught(monkeypatch):
    def at_once(layout, size, *, avoid=()):
        refs = choose_system_drives(layout, size, avoid)
        return replace(layout, epoch=layout.epoch + 1, system_set=SYSTEM, system=refs)

    monkeypatch.setattr(growing, "begin_system_change", at_once)
    # About one seed in sixty shows it, and any change of timing makes it other ones. 89 is such a seed.
    find_violation(scenario, range(89, 89 + 5 * TRIES), "linearizable")


@pytest.mark.long
def test_rehashing_existing_keys_to_new_sets_is_caught(monkeypatch):
    key_ref = StoreContext.key_ref

    def by_layout(self, bucket, key):
        sets = tuple(range(len(self.layout().partitions)))
        return key_ref(self, replace(bucket, placement_sets=sets), key)

    monkeypatch.setattr(StoreContext, "key_ref", by_layout)
    find_violation(scenario, range(TRIES), "not linearizable")

"""Layout changes in the simulated cluster lose no data, cause no stale reads, and complete."""

import pytest

from tests.sim.changing import scenario
from tests.sim.seeds import sweep_until_covered
from tests.support.sim.run import simulate

pytestmark = [pytest.mark.sim, pytest.mark.slow]


@pytest.mark.long  # the simpler worlds show it, too
def test_the_same_seed_gives_the_same_trace():
    assert simulate(scenario, seed=3).digest == simulate(scenario, seed=3).digest


@pytest.mark.long  # a search through random runs
def test_every_kind_of_change_is_made():
    kinds = {"replace", "move", "switch", "system", "join", "leave", "pool", "cut off"}

    def seen(world):
        return [*world.changes, *(["cut off"] if world.cut_off else [])]

    sweep_until_covered(scenario, range(60), kinds, seen, "changing")

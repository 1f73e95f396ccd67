"""Runs the seeds of all worlds, and checks that the worlds and fixtures have the store that users get."""

import math

import pytest
import trio

from cluster.layout.encoding import decode_layout
from cluster.layout.levels import SUPPORTED_LEVEL
from cluster.metadata.register_client import RegisterClient
from tests.sim.seeds import sweep
from tests.sim.worlds import CURRENT, RESHAPED, WORLDS
from tests.support.objects.local_store import open_store
from tests.support.sim.mutants import replaced
from tests.support.sim.run import simulate
from tests.support.sim.scripted import Plan, ScriptedCluster, scripted_scenario

pytestmark = pytest.mark.sim
BATCH_SECONDS = 20  # so that the workers finish at about the same time


def pytest_generate_tests(metafunc):
    if "seeds" in metafunc.fixturenames:
        batches = list(_cut_into_batches(metafunc.config.getoption("--effort")))
        metafunc.parametrize(("name", "seeds"), batches)


def _cut_into_batches(effort):
    for name, world in WORLDS.items():
        if world.quick:
            yield pytest.param(name, world.quick, id=f"{name}-quick")
        others = [seed for seed in range(world.count_seeds(effort)) if seed not in world.quick]
        step = math.ceil(BATCH_SECONDS / world.seconds)
        for start in range(0, len(others), step):
            seeds = others[start : start + step]
            yield pytest.param(name, seeds, id=f"{name}-{seeds[0]}", marks=pytest.mark.long)


@pytest.mark.slow
def test_seeds(name, seeds):
    sweep(WORLDS[name].scenario, seeds, name)


def find_first_layout(scenario, seed):
    """Runs a seed only until a coordinator starts, and returns the layout of that coordinator."""
    layouts, scope = [], trio.CancelScope()

    async def note_layout(registers):
        layouts.append(registers.layout())
        scope.cancel()

    async def main(rng, trace):
        with scope:
            await scenario(rng, trace)

    with replaced(RegisterClient, "run", lambda _: note_layout):
        simulate(main, seed=seed)
    return layouts[0]


@pytest.mark.parametrize("name", CURRENT)
def test_a_world_has_the_current_level_and_soon_more_drives_than_its_code_needs(name):
    for seed in range(6):
        layout = find_first_layout(CURRENT[name].scenario, seed)
        assert layout.feature_level == SUPPORTED_LEVEL
        if len(layout.all_drives()) > layout.n:
            return
    pytest.fail("no seed has one set that is spread over more than k + m drives")


@pytest.mark.parametrize("name", RESHAPED)
def test_a_store_that_changes_its_shape_begins_at_the_current_level(name):
    assert find_first_layout(RESHAPED[name].scenario, 0).feature_level == SUPPORTED_LEVEL


def test_most_clusters_have_several_partitions_and_some_have_zones_or_mixed_drives():
    layouts = [find_first_layout(CURRENT["cluster"].scenario, seed) for seed in range(12)]
    assert sum(len(layout.partitions) > 1 for layout in layouts) > len(layouts) / 2
    assert any(node.zone for layout in layouts for node in layout.nodes)
    assert any(len({drive.capacity for drive in layout.drives}) > 1 for layout in layouts)


def test_scripted_clusters_have_the_current_level():
    scenario = scripted_scenario(Plan(), ScriptedCluster.run_cleanup, 0)
    assert find_first_layout(scenario, 0).feature_level == SUPPORTED_LEVEL


async def test_the_local_store_and_its_drives_have_the_current_level(tmp_path):
    async with open_store(tmp_path) as local:
        layouts = [
            local.registers.layout(),
            *(decode_layout(one.layout.data) for one in local.drives),
        ]
    assert {layout.feature_level for layout in layouts} == {SUPPORTED_LEVEL}

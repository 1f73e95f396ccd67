"""The single-node simulation is deterministic, and detects mutants."""

import pytest

from tests.sim.seeds import find_violation
from tests.support.sim.checkers import ViolationError
from tests.support.sim.mutants import MUTANTS, Forgetful
from tests.support.sim.run import simulate
from tests.support.sim.single_node import scenario

pytestmark = [pytest.mark.sim, pytest.mark.slow]


@pytest.mark.long
def test_the_same_seed_gives_the_same_trace():
    assert simulate(scenario, seed=1).digest == simulate(scenario, seed=1).digest


def test_acknowledging_before_the_commit_is_caught():
    async def mutant(rng, trace):
        await scenario(rng, trace, mutate=Forgetful)

    find_violation(mutant, range(150), "")


@pytest.mark.long
@pytest.mark.parametrize("name", MUTANTS)
def test_a_store_without_a_safeguard_is_caught(name):
    """The simulator runs the production code, so a bug there must cause a ViolationError."""
    for seed in range(150):
        with MUTANTS[name]():
            try:
                simulate(scenario, seed=seed)
            except BaseExceptionGroup as errors:
                if errors.subgroup(ViolationError) is None:
                    raise
                return
    raise AssertionError("the checkers did not notice")

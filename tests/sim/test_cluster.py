"""The cluster simulation is deterministic, covers every fault, and detects a mutant."""

from random import Random

import pytest

from cluster.layout.document import BLOCK_BYTES, CHUNK_BYTES
from cluster.membership.monitor import PeerChanged
from tests.sim.seeds import find_violation, sweep_until_covered
from tests.support.sim.cluster import FAULTS, LASTING, LINKS, PROFILE, scenario
from tests.support.sim.extremes import Extremes
from tests.support.sim.mutants import Forgetful
from tests.support.sim.run import simulate
from tests.support.sim.workload import WorkloadProfile

pytestmark = [pytest.mark.sim, pytest.mark.slow]
WATCHED = 90  # the number of seeds within which every fault must occur


def test_the_same_seed_gives_the_same_trace():
    assert simulate(scenario, seed=2).digest == simulate(scenario, seed=2).digest


@pytest.mark.long  # a search through random runs
def test_the_runs_meet_every_fault_and_most_operations_succeed():
    verdicts = {"peer up", "peer down"}
    kinds = {"put", "create", "replace", "get", "delete", "remove"}
    links, harms = {f"links {name}" for name in LINKS}, {f"harm {name}" for name in LASTING}
    outcomes = []

    def seen(world):
        outcomes.extend(op.outcome for op in world.clients.history)
        yield from (op.kind for op in world.clients.history)
        for process in world.processes.values():
            changes = (e for e in process.runtime.events if isinstance(e, PeerChanged))
            yield from ("peer up" if change.is_up else "peer down" for change in changes)
        for _, what, *words in map(str.split, world.trace.lines):
            if what in {"fault", "harm"}:
                yield words[0] if what == "fault" else f"harm {words[0]}"
        yield f"links {world.links}"
        yield "duplicate" if world.network.duplicates else None
        yield "reset" if world.network.resets else None

    wanted = {*links, *FAULTS, *harms, *verdicts, *kinds, "duplicate", "reset"}
    sweep_until_covered(scenario, range(WATCHED), wanted, seen, "cluster")
    assert outcomes.count("ok") + outcomes.count("refused") > 0.75 * len(outcomes)


def test_the_workload_covers_all_boundary_sizes():
    stripe, chunk = PROFILE.k * BLOCK_BYTES, CHUNK_BYTES
    wanted = {0, 1, *(border + step for border in (4096, stripe, chunk) for step in (-1, 0, 1))}
    drawn = set()
    for seed in range(100):
        rng = Random(seed)
        extremes = Extremes.draw(rng, round_seconds=1.0, hedge_seconds=0.05, grace_ms=5_000)
        drawn.update(
            WorkloadProfile.draw(rng, PROFILE.k, extremes.block, extremes.chunk, (0,)).sizes
        )
    assert drawn >= wanted, wanted - drawn


def test_acknowledging_before_the_commit_is_caught_across_nodes_too():
    async def mutant(rng, trace):
        await scenario(rng, trace, mutate=Forgetful)

    find_violation(mutant, range(20), "I5")

"""Referenced remote bodies are kept, unreferenced ones collected, and missing shards queued."""

import pytest

from cluster.engine.rows.queues.reference_checks import ReferenceChecks
from cluster.healing.gc import reference_checks
from cluster.healing.version_1_0.check_delivery import CheckDelivery
from cluster.register.remote_bodies import BodyVerdict
from tests.sim.away_world import scenario
from tests.sim.seeds import find_violation
from tests.support.sim.run import simulate

pytestmark = [pytest.mark.sim, pytest.mark.slow]
TRIES = 40


@pytest.mark.long  # a search through random runs
def test_runs_are_deterministic_and_store_remote_bodies():
    away_bodies, outcomes = 0, []

    async def watched(rng, trace):
        nonlocal away_bodies
        world = await scenario(rng, trace)
        away_bodies += world.away
        outcomes.extend(world.outcomes)

    assert simulate(watched, seed=3).digest == simulate(watched, seed=3).digest
    simulate(watched, seed=4)
    simulate(watched, seed=5)
    assert away_bodies > 10
    assert outcomes.count("ok") > len(outcomes) / 2


@pytest.mark.long  # a search through random runs
def test_a_hint_that_is_forgotten_before_it_is_delivered_is_noticed(monkeypatch):
    async def forget(*_):
        """Drops the hint."""

    mark_sent = ReferenceChecks.mark_sent
    monkeypatch.setattr(CheckDelivery, "_deliver_to", forget)
    monkeypatch.setattr(
        ReferenceChecks,
        "mark_sent",
        lambda self, due, _, again_ms: mark_sent(self, due, -1, again_ms),
    )
    find_violation(scenario, range(TRIES), "no repair is queued for the shard")


@pytest.mark.long
def test_collecting_a_body_without_a_reference_check_is_caught(monkeypatch):
    async def guess(_, checks):
        return [BodyVerdict.COLLECT] * len(checks)

    monkeypatch.setattr(reference_checks.ReferenceCheckWorker, "_decide", guess)
    find_violation(scenario, range(TRIES), "did not recover")

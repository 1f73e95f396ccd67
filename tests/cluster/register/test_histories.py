"""The protocol holds in thousands of faulty histories, and fails in some without any one of its safeguards."""

import pytest

from tests.cluster.register.histories import History, run
from tests.cluster.register.mutants import MUTANTS
from tests.support.register.samples import SCHEDULED

# The number of histories within which each mutant is caught. The seeds are fixed, so this is
# deterministic.
CAUGHT_WITHIN = 2000
# It takes more to find these: 1,300 to 14,300 histories, at some 600 a second.
RARE_WITHIN = 20_000
RARE = {
    "activate-before-adoption", "collect-at-accept", "collect-what-was-accepted", "no-ceiling",
    "orphans-of-open-uploads",
    "refuse-before-unknown", "shared-proposer", "witness-must-be-live",
}  # fmt: skip


@pytest.mark.slow
@pytest.mark.parametrize(
    "seeds", [range(500), pytest.param(range(500, 3000), marks=pytest.mark.long)], ids=str
)
def test_thousands_of_faulty_histories_are_linearizable_and_lose_nothing(seeds):
    assert run(seeds) == (len(seeds), None)


@pytest.mark.long
@pytest.mark.parametrize("mutant", sorted(MUTANTS.keys() - RARE - SCHEDULED))
def test_a_protocol_without_its_safeguard_is_caught(mutant):
    _, found = run(range(CAUGHT_WITHIN), mutant)
    assert found is not None


@pytest.mark.long
@pytest.mark.parametrize("mutant", sorted(RARE))
def test_a_protocol_without_a_safeguard_that_is_seldom_needed_is_caught(mutant):
    _, found = run(range(RARE_WITHIN), mutant)
    assert found is not None


def test_the_histories_cover_the_relevant_faults():
    histories = [History(seed) for seed in range(300)]
    for history in histories:
        history.run()
    done = [op for history in histories for op in history.ops if op.outcome == "ok"]
    assert sum(op.kind == "get" for op in done) > 1000
    assert sum(op.kind != "get" for op in done) > 500
    for what, at_least in (("purges", 10), ("orphans", 50), ("activated", 50)):
        assert sum(history.counts[what] for history in histories) > at_least


def test_the_same_seed_gives_the_same_history():
    first, again = History(11), History(11)
    first.run()
    again.run()
    assert first.ops == again.ops

"""The simulation of versioned buckets is deterministic, and its checker detects mutants."""

import pytest
import trio
from msgspec.structs import replace

from cli.chaos.versions.model import Outcome, Put
from cluster.base.clock import Ballot
from cluster.objects.buckets import catalog as buckets
from cluster.objects.model import Version, Versioning
from cluster.register import mutations
from cluster.register.proposer import Proposer
from tests.sim.seeds import find_violation, sweep
from tests.sim.version_checker import ModeChange, Observations, modes_of
from tests.sim.versions import VersionedNode, cluster_scenario, scenario
from tests.support.sim.checkers import ViolationError
from tests.support.sim.run import simulate

MUTANT_SEEDS = 300


@pytest.mark.sim
@pytest.mark.slow
@pytest.mark.parametrize(
    "world", [scenario, pytest.param(cluster_scenario, marks=pytest.mark.long)]
)
def test_the_same_seed_gives_the_same_trace(world):
    assert simulate(world, seed=3).digest == simulate(world, seed=3).digest


# -- mutants


@pytest.mark.long
@pytest.mark.sim
def test_a_null_version_that_replaces_the_others_is_caught(monkeypatch):
    right = mutations._introduce

    def wrong(version, base, ballot, put):
        return right(version, base if put.named else replace(base, versions=()), ballot, put)

    monkeypatch.setattr(mutations, "_introduce", wrong)
    find_violation(scenario, range(MUTANT_SEEDS), "no order explains")


@pytest.mark.sim
@pytest.mark.long
def test_a_confirmation_that_changes_a_version_ballot_is_caught(monkeypatch):
    right = Proposer._propose

    def wrong(self, state, base, then, bodies=None):
        if self.operation.mutation is None and state.versions:
            newest = replace(state.versions[0], version_ballot=self.ballot)
            state = replace(state, versions=(newest, *state.versions[1:]))
            then = replace(then, state=state)
        return right(self, state, base, then, bodies)

    monkeypatch.setattr(Proposer, "_propose", wrong)
    find_violation(scenario, range(21, MUTANT_SEEDS), "is not its version ballot")


async def write_with_a_stale_bucket(rng, trace):
    """A coordinator goes on using the bucket record that it had before versioning was enabled."""
    async with trio.open_nursery() as nursery:
        world = VersionedNode(rng, nursery, trace)
        first, second = world.coordinator(nursery), world.coordinator(nursery)
        world.end_faults()
        stale = await first.create_bucket("sim", "root", b"")
        await world.clients.change(second, Versioning.ENABLED)
        for _ in range(12):
            await trio.sleep(0.01)
            await world.clients.one(first, stale, "client")
        await world.clients.check(second)
        nursery.cancel_scope.cancel()


@pytest.mark.sim
def test_a_change_of_mode_without_its_fence_is_caught(monkeypatch):
    async def wrong(members, fence, registers):
        return members

    sweep(write_with_a_stale_bucket, range(2))
    monkeypatch.setattr(buckets, "fence_cover", wrong)
    find_violation(write_with_a_stale_bucket, range(2), "no order explains")


# -- modes and version ballots


def test_a_write_follows_no_mode_that_had_ended_before_it():
    changes = [ModeChange(Versioning.ENABLED, 0, 1), ModeChange(Versioning.SUSPENDED, 4, 7)]
    for start, end, modes in ((2, 3, changes[:1]), (5, 6, changes), (8, 9, changes[1:])):
        put = Put(start=start, end=end, outcome=Outcome.OK, content="a")
        assert modes_of(put, changes) == {change.mode for change in modes}
    assert len(modes_of(Put(start=2, end=3, content="a"), changes)) == 2  # its outcome is unknown


def test_a_version_keeps_its_ballot_and_its_id():
    version_ballot = Ballot(5, 0, 1)
    version = Version(
        version_id=version_ballot.pack(), delete_marker=False, version_ballot=version_ballot,
        op_hlc=5, size=0, etag="", attributes=b"", mtime_ms=1,
    )  # fmt: skip
    later = replace(version, version_ballot=Ballot(6, 0, 1), version_id=Ballot(6, 0, 1).pack())
    observed = Observations()
    assert observed.note_all(b"k", [("a", version, True)]) == [(version_ballot.pack().hex(), "a")]
    with pytest.raises(ViolationError, match="another version"):
        observed.note(b"k", "a", later)
    with pytest.raises(ViolationError, match="not its version ballot"):
        observed.note(b"k", "b", replace(later, version_id=version_ballot.pack()))
    with pytest.raises(ViolationError, match="order"):
        observed.note_all(b"k", [("a", version, True), ("b", later, False)])
    with pytest.raises(ViolationError, match="latest"):
        observed.note_all(b"k", [("b", later, False), ("a", version, False)])

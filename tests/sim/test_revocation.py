"""Every node refuses a revoked key within the lease, under faults and even without the push."""

from collections import Counter

import pytest
import trio

from cluster.access.editor import notify_no_peers
from tests.sim.revocation import AccessWorld, Change, Lookup, check_lookup, revocations
from tests.sim.seeds import find_violation
from tests.support.sim.checkers import ViolationError
from tests.support.sim.cluster import NODES
from tests.support.sim.run import simulate
from tests.support.sim.shapes import Shape

pytestmark = pytest.mark.sim
WATCHED = 32  # the number of seeds within which every outcome must occur


class ThreeNodes(AccessWorld):
    shapes = (Shape(),)


def in_world(**options):
    """A test in virtual time with a calm cluster and a key that every node has seen."""

    def decorate(test):
        def run():
            async def main(rng, trace):
                async with trio.open_nursery() as nursery:
                    world = ThreeNodes(rng, nursery, trace, **options)
                    world.end_faults()
                    await world.settle()
                    key = await world.new_key()
                    for node in NODES:
                        assert await world.accepts(node, key)
                    await test(world, key)
                    nursery.cancel_scope.cancel()

            simulate(main, seed=1)

        run.__name__ = test.__name__
        return run

    return decorate


def isolate(world, node):
    for other in NODES:
        if other != node:
            world.network.partition(node, other)


@in_world()
async def test_a_disabled_key_is_refused_everywhere_at_once_where_the_push_arrives(world, key):
    await world.operate(1, key, disabled=True)
    for node in NODES:
        assert await world.accepts(node, key) is False


@in_world(push=False)
async def test_a_disabled_key_is_refused_everywhere_after_the_lease_where_the_push_is_lost(
    world, key
):
    for node in NODES:
        assert await world.accepts(node, key)
    began = trio.current_time()
    await world.operate(1, key, disabled=True)
    acknowledged = trio.current_time()
    assert await world.accepts(2, key)  # the node was not notified, and its lease has not expired
    assert acknowledged - began < 1
    await trio.sleep(acknowledged + 2.0 - trio.current_time() + 1e-6)
    for node in NODES:
        assert await world.accepts(node, key) is False
    world.check_lookups()


@in_world(outage=8.0)
async def test_a_node_that_is_cut_off_lets_known_keys_in_for_the_outage_and_not_longer(world, key):
    read = trio.current_time()
    isolate(world, 3)
    await world.operate(1, key, disabled=True)
    assert await world.accepts(2, key) is False
    let_in, cannot_say = 0, 0
    while trio.current_time() < read + 20:
        answer = await world.accepts(3, key)
        if answer is None:
            cannot_say += 1
            assert trio.current_time() > read + 7
        else:
            assert answer
            let_in = trio.current_time()
        await trio.sleep(0.1)
    assert read + 7 < let_in <= read + 8
    assert cannot_say
    world.network.heal()
    await trio.sleep(5)
    assert await world.accepts(3, key) is False


@in_world(outage=60.0)
async def test_a_node_that_is_just_reconnecting_does_not_take_that_for_an_outage(world, key):
    isolate(world, 3)
    await world.operate(1, key, disabled=True)
    await trio.sleep(5)

    async def reconnect():
        await trio.sleep(0.1)
        world.network.heal()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(reconnect)
        assert await world.accepts(3, key) is False


@in_world(outage=0.0)
async def test_without_a_bridge_a_node_that_is_cut_off_obeys_the_lease_by_saying_nothing(
    world, key
):
    isolate(world, 3)
    await world.operate(1, key, disabled=True)
    await trio.sleep(2.0)
    assert await world.accepts(3, key) is None
    world.check_lookups()


@in_world()
async def test_a_node_that_is_cut_off_can_change_nothing(world, key):
    isolate(world, 3)
    await trio.sleep(5)
    change = await world.operate(3, key, disabled=True)
    assert change.outcome == "failed"
    world.network.heal()
    await trio.sleep(10)
    for node in NODES:
        assert await world.accepts(node, key)


@pytest.mark.long  # a search through random runs
def test_the_runs_meet_every_answer():
    output, outcomes = Counter(), set()

    async def watched(rng, trace):
        world = await revocations(rng, trace)
        outcomes.update(change.outcome for change in world.changes)
        output["out"] += sum(lookup.disabled for lookup in world.lookups)
        output["in"] += sum(not lookup.disabled for lookup in world.lookups)
        output["unavailable"] += world.unavailable
        output["moves"] += world.moves

    for seed in range(WATCHED):
        simulate(watched, seed=seed)
        answers = min(output[answer] for answer in ("in", "out", "unavailable"))
        if answers > 10 and output["moves"] > 2 and outcomes >= {"ok", "failed"}:
            return
    raise AssertionError(f"the runs met {output} and {outcomes}")


@pytest.mark.long
def test_the_same_seed_gives_the_same_trace():
    assert simulate(revocations, seed=3).digest == simulate(revocations, seed=3).digest


# -- the checker detects violations


def never_runs_out(access):
    access.credentials.leases.is_usable = lambda kept, now, since: True


def counts_from_the_answer(access):
    leases = access.credentials.leases
    keep = leases.keep
    leases.keep = lambda name, known, version_ballot, began: keep(
        name, known, version_ballot, trio.current_time()
    )


def says_absent_without_a_quorum(access):
    find = access.credentials.find

    async def found(key):
        try:
            return await find(key)
        except Exception:
            return None

    access.credentials.find = found


@pytest.mark.long  # the two tests below show the same at once
@pytest.mark.parametrize("mutant", [never_runs_out, says_absent_without_a_quorum])
def test_without_a_safeguard_the_checker_notices(mutant):
    async def run(rng, trace):
        await revocations(rng, trace, mutate=mutant)

    find_violation(run, range(50), "matches no state")


@in_world(push=False, mutate=never_runs_out)
async def test_a_lease_that_never_runs_out_is_noticed(world, key):
    await world.operate(1, key, disabled=True)
    await trio.sleep(2.1)
    assert await world.accepts(2, key)
    with pytest.raises(ViolationError):
        world.check_lookups()


@in_world(mutate=says_absent_without_a_quorum)
async def test_a_node_that_takes_silence_for_absence_is_noticed(world, key):
    isolate(world, 3)
    await trio.sleep(5)
    assert await world.accepts(3, key) is False
    with pytest.raises(ViolationError):
        world.check_lookups()


async def slow_answer(world, key):
    """Node 3 asks; while the answers are on their way, node 1 disables the key."""
    await trio.sleep(3)
    for other in (1, 2):
        world.network.block(other, 3)
    asked = trio.current_time()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(world.accepts, 3, key)
        await trio.sleep(0.1)
        await world.operate(1, key, disabled=True)
        acknowledged = trio.current_time()
        await trio.sleep(asked + 0.8 - acknowledged)
        world.network.heal()
    assert world.lookups[-1].end > asked + 0.7
    assert not world.lookups[-1].disabled  # which was true when it asked
    await trio.sleep(acknowledged + 2.1 - trio.current_time())
    await world.accepts(3, key)
    world.check_lookups()


@in_world(push=False)
async def test_a_lease_starts_when_its_read_began(world, key):
    await slow_answer(world, key)


@in_world(push=False, mutate=counts_from_the_answer)
async def test_that_it_does_so_is_noticed(world, key):
    with pytest.raises(ViolationError):
        await slow_answer(world, key)


CHANGES = [
    Change(True, 10, 11, "ok"),
    Change(False, 20, 21, "failed"),
    Change(False, 30),
    Change(True, 40, 41, "ok"),
]


@pytest.mark.parametrize(
    ("start", "end", "disabled", "true"),
    [
        (5, 6, False, True), (5, 6, True, False), (5, 10.5, True, True), (12, 12, True, True),
        (12.9, 12.9, False, True), (13.1, 13.1, False, False), (25, 25, False, False), (35, 35, False, True),
        (35, 35, True, True), (42.9, 42.9, False, True), (43.1, 50, False, False), (50, 50, True, True),
    ],
)  # fmt: skip
def test_the_checker_knows_what_may_have_been_seen(start, end, disabled, true):
    lookup = Lookup(1, start, end, disabled)
    if true:
        check_lookup(lookup, CHANGES, 2.0)
    else:
        with pytest.raises(ViolationError):
            check_lookup(lookup, CHANGES, 2.0)


async def test_nobody_can_be_told():
    assert await notify_no_peers([b"n"]) is None

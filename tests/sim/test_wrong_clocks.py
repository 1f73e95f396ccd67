"""Wrong clocks cause no data loss or outage, and garbage is still collected on time."""

from random import Random

import pytest
import trio

from cluster.node.clock_watch import ClockInDoubt, ClockTrusted
from tests.sim.wrong_clocks import DAY_MS, HOUR_MS, WrongClocksWorld
from tests.support.sim.cluster import NODES
from tests.support.sim.content import put_request
from tests.support.sim.quiet import QuietWorld, quiet_world
from tests.support.sim.run import simulate

pytestmark = pytest.mark.sim
FIRST, SECOND, THIRD = NODES


class World(QuietWorld, WrongClocksWorld):
    """A world whose only faults are wrong clocks."""


def run(scenario):
    async def main(rng, trace):
        async with quiet_world(rng, trace, delay=0.001, commit=0.001, make_world=World) as made:
            await scenario(*made)

    simulate(main, seed=1)


async def overwrite(world, bucket):
    """Writes a key twice, and returns the data id of the first body."""
    store = world.processes[FIRST].store
    old = await store.put(bucket, b"key", put_request((1, 50_000), Random(1)))
    await store.put(bucket, b"key", put_request((2, 50_000), Random(2)))
    await trio.sleep(2)
    return old.parts[0].data_id


async def shards_after_collection(world, data_id):
    for drive in world.drives:
        await drive.collect()
    return sum(drive.disk.holds(data_id, place) for place, drive in enumerate(world.drives))


def test_a_jump_shortens_no_grace_period():
    async def scenario(world, bucket):
        old = await overwrite(world, bucket)
        world.set_clocks(NODES, 400 * DAY_MS)
        assert await shards_after_collection(world, old) == 6
        await trio.sleep(5)
        assert await shards_after_collection(world, old) == 0

    run(scenario)


@pytest.mark.long
@pytest.mark.parametrize("restarts", [False, True])
def test_garbage_from_a_start_in_the_future_goes_after_its_grace_period(restarts):
    async def scenario(world, bucket):
        world.set_clocks(NODES, 3650 * DAY_MS)
        await world.restart(NODES)
        await world.settle()
        old = await overwrite(world, bucket)
        world.set_clocks(NODES, 0)
        if restarts:
            await world.restart(NODES)
        assert await shards_after_collection(world, old) == 6
        await trio.sleep(7)
        assert await shards_after_collection(world, old) == 0

    run(scenario)


async def named(world):
    """Returns the nodes whose clocks are reported as wrong, and checks that all nodes agree."""
    await trio.sleep(5)
    watches = {node: process.core.clock_watch for node, process in world.processes.items()}
    (found,) = {frozenset(watch.problems()) for watch in watches.values()}
    assert found == {node for node, watch in watches.items() if watch.verdict().doubt}
    return found


@pytest.mark.long
@pytest.mark.parametrize("error_ms", [2 * HOUR_MS, -400 * DAY_MS])
@pytest.mark.parametrize("restarts", [False, True])
def test_every_node_names_the_one_whose_clock_is_wrong(error_ms, restarts):
    async def scenario(world, bucket):
        world.set_clocks([THIRD], error_ms)
        if restarts:
            await world.restart([THIRD])
        assert await named(world) == {THIRD}
        world.set_clocks([THIRD], 0)
        assert await named(world) == set()
        events = map(type, world.processes[THIRD].runtime.events)
        assert [one for one in events if one in {ClockInDoubt, ClockTrusted}][-1] is ClockTrusted

    run(scenario)


def test_clocks_that_jump_together_need_the_operator_on_a_majority():
    async def scenario(world, bucket):
        world.set_clocks(NODES, 2 * HOUR_MS)
        assert await named(world) == set(NODES)
        await world.processes[SECOND].core.clock_watch.accept()
        assert await named(world) == {FIRST, THIRD}
        await world.processes[THIRD].core.clock_watch.accept()
        assert await named(world) == set()

    run(scenario)


@pytest.mark.long
@pytest.mark.parametrize("way_out", ["set back", "accept"])
def test_a_node_that_starts_after_the_others_have_jumped_shares_their_doubt(way_out):
    async def scenario(world, bucket):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(world.crash, THIRD, 10)
            await trio.sleep(5)
            world.set_clocks(NODES, 60 * DAY_MS)
        assert await named(world) == set(NODES)
        if way_out == "accept":
            for node in SECOND, THIRD:
                await world.processes[node].core.clock_watch.accept()
        else:
            world.set_clocks(NODES, 0)
        assert await named(world) == set()

    run(scenario)


@pytest.mark.long
@pytest.mark.parametrize("is_first_down", [False, True])
def test_one_jump_and_one_start_with_its_time_make_no_trusted_majority(is_first_down):
    async def scenario(world, bucket):
        async with trio.open_nursery() as nursery:
            if is_first_down:
                nursery.start_soon(world.crash, FIRST, 60)
            nursery.start_soon(world.crash, THIRD, 10)
            await trio.sleep(5)
            world.set_clocks([SECOND, THIRD], 60 * DAY_MS)
        await named(world)
        for node in SECOND, THIRD:
            assert world.processes[node].core.clock_verdict().ahead_ms >= 60 * DAY_MS - 1000
        world.set_clocks(NODES, 0)
        assert await named(world) == set()

    run(scenario)


def test_a_node_that_has_started_ahead_stays_in_doubt_when_another_jumps_to_its_time():
    async def scenario(world, bucket):
        world.set_clocks([THIRD], 60 * DAY_MS)
        await world.restart([THIRD])
        assert await named(world) == {THIRD}
        world.set_clocks([SECOND, THIRD], 60 * DAY_MS)
        assert await named(world) == set(NODES)
        world.set_clocks(NODES, 0)
        assert await named(world) == set()

    run(scenario)


@pytest.mark.long
def test_a_common_jump_outlasts_restarts_in_turn_that_forget_it():
    async def scenario(world, bucket):
        world.set_clocks(NODES, 60 * DAY_MS)
        for node in NODES:
            assert await named(world) == set(NODES)
            await world.restart([node])
        assert await named(world) == set(NODES)

    run(scenario)


@pytest.mark.long
@pytest.mark.parametrize("error_ms", [60_000, -60_000])
def test_clocks_that_jump_together_are_trusted_after_as_long_as_the_jump(error_ms):
    async def scenario(world, bucket):
        world.set_clocks(NODES, error_ms)
        assert await named(world) == set(NODES)
        await trio.sleep(45)
        assert await named(world) == set(NODES)
        await trio.sleep(5)
        assert await named(world) == set()

    run(scenario)


def test_the_drives_of_an_idle_store_keep_the_time_of_a_peer_that_started_in_the_future():
    """Otherwise the shards of a failed PUT seem too young to be collected."""

    async def scenario(world, bucket):
        world.set_clocks([THIRD], 3650 * DAY_MS)
        await world.restart([THIRD])
        await world.settle()
        await world.processes[THIRD].store.put(bucket, b"key", put_request((1, 10), Random(1)))
        await trio.sleep(0.1)
        world.calendar.advance_wall_clock(100)
        now_ms = world.processes[THIRD].core.clock.tick().hlc
        for drive in world.drives:
            assert abs(drive.reference_checks._clock.hybrid_ms() - now_ms) < HOUR_MS

    run(scenario)

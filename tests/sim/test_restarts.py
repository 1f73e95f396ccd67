"""Stopping a node with the stop gate's approval fails no request, and the gate opens under load."""

from random import Random

import pytest
import trio

from cluster.base.errors import UnavailableError
from cluster.objects.stop_notices import NOTICE_SECONDS
from tests.sim.reading import read
from tests.sim.timed_puts import SIX, THREE, run
from tests.support.sim.content import Bytes, content, put_request
from tests.support.sim.scripted import ScriptedCluster

pytestmark = pytest.mark.sim
SIZE, LARGE = 20_000, 5 << 20


def core_of(world: ScriptedCluster, node):
    return world.processes[node].core


async def enter(world: ScriptedCluster, node) -> None:
    """Enters maintenance, as `node maintenance on --wait` does."""
    with trio.fail_after(120):
        while await core_of(world, node).maintenance.enter() is not None:  # noqa: ASYNC110
            await trio.sleep(world.rng.uniform(0.5, 1.5))


async def restart(world: ScriptedCluster, node) -> None:
    world.start(node)
    await world.settle()


class Client:
    """Writes and reads through the nodes in `coordinators`. Any error ends the test."""

    def __init__(self, world: ScriptedCluster) -> None:
        self.world, self.coordinators, self.keys = world, list(world.nodes), []

    @property
    def store(self):
        return self.world.processes[self.world.rng.choice(self.coordinators)].store

    async def begin(self) -> Client:
        self.bucket = await self.store.create_bucket("sim", "me", b"")
        return self

    async def put(self, size=SIZE):
        key = b"%d" % self.world.rng.getrandbits(32)
        version = await self.store.put(self.bucket, key, put_request((1, size), Random(1)))
        self.keys.append(key)
        return version.parts[0]

    async def read_all(self, last=1000) -> None:
        for key in self.keys[-last:]:
            await read(self.store, self.bucket, key, SIZE)

    async def keep_writing(self) -> None:
        while True:
            await self.put()
            await trio.sleep(0.4)

    async def leave(self, node) -> None:
        """Goes to the other nodes, as a load balancer does."""
        self.coordinators = [other for other in self.world.nodes if other != node]
        await trio.sleep(0.5)


@pytest.mark.long
@pytest.mark.parametrize("has_slow_node", [False, True])
def test_a_rolling_restart_under_load_fails_no_request(has_slow_node):
    """The shards of a slow node are always in flight, or left out."""

    async def work(world):
        client = await Client(world).begin()
        if has_slow_node:
            drive = world.drives_on(world.nodes[2])[0]
            drive.faults.commit_seconds = 0.15
        async with trio.open_nursery() as nursery:
            nursery.start_soon(client.keep_writing)
            for node in world.nodes:
                await client.leave(node)
                await enter(world, node)
                world.crash(node)
                await client.read_all(last=30)
                await trio.sleep(3)
                await restart(world, node)
            nursery.cancel_scope.cancel()

    run(work, THREE)


def test_a_node_that_has_returned_keeps_the_gate_shut_until_it_has_its_shards():
    """It does not yet know what it missed."""

    async def work(world):
        first, second, third = world.nodes
        client = await Client(world).begin()
        await client.leave(first)
        world.crash(first)
        await trio.sleep(2)
        await client.put()
        await trio.sleep(5)
        await restart(world, first)
        with trio.fail_after(60):
            while await core_of(world, third).stop_gate.check([second]):  # noqa: ASYNC110
                await trio.sleep(0.1)
        world.crash(second)
        client.coordinators = [third]
        await client.read_all()

    run(work, THREE)


def test_at_most_one_of_two_concurrent_requests_for_maintenance_succeeds():
    async def work(world):
        async with trio.open_nursery() as nursery:
            for node in world.nodes[:2]:
                nursery.start_soon(core_of(world, node).maintenance.enter)
        assert sum(core_of(world, node).maintenance.is_on for node in world.nodes) <= 1
        with trio.move_on_after(30):
            async with trio.open_nursery() as nursery:
                for node in world.nodes[:2]:
                    nursery.start_soon(enter, world, node)
        (inside,) = (node for node in world.nodes if core_of(world, node).maintenance.is_on)
        obstacle = await core_of(world, world.nodes[2]).maintenance.enter()
        assert f"node {inside} is in maintenance" in obstacle.reason
        await core_of(world, inside).maintenance.leave()
        assert await core_of(world, world.nodes[2]).maintenance.enter() is None

    run(work, THREE)


def test_as_many_nodes_enter_maintenance_as_the_code_tolerates():
    async def work(world):
        found = [await core_of(world, node).maintenance.enter() for node in world.nodes[:3]]
        assert [obstacle is None for obstacle in found] == [True, True, False]

    run(work, SIX)


class SlowBytes(Bytes):
    """A body that takes ten seconds."""

    def __init__(self, data):
        super().__init__(data, Random(1))
        self._begun = trio.current_time()

    async def readinto(self, buffer):
        await trio.sleep_until(self._begun + 10 * self.at / len(self.data))
        return await super().readinto(buffer)


@pytest.mark.long
@pytest.mark.parametrize("how", ["maintenance", "signal"])
def test_a_node_that_stops_waits_for_large_uploads_of_other_nodes(how):
    async def work(world):
        first, second, _ = world.nodes
        client = await Client(world).begin()
        request = put_request((1, LARGE), Random(1), source=SlowBytes(content((1, LARGE))))
        store = world.processes[first].store
        async with trio.open_nursery() as nursery:
            nursery.start_soon(store.put, client.bucket, b"large", request)
            await trio.sleep(2)
            maintenance = core_of(world, second).maintenance
            await (enter(world, second) if how == "maintenance" else maintenance.drain(20))
            world.crash(second)
        await read(store, client.bucket, b"large", LARGE)

    run(work, THREE)


def test_new_objects_do_without_a_node_only_while_it_is_in_maintenance():
    async def work(world):
        node = world.nodes[0]
        client = await Client(world).begin()
        await enter(world, node)
        await trio.sleep(3 * NOTICE_SECONDS)
        for client.coordinators in ([one] for one in world.nodes):
            assert (await client.put()).staged == 0b110110
        await core_of(world, node).maintenance.leave()
        assert (await client.put()).staged == 0b111111
        await enter(world, node)
        world.crash(node)
        await trio.sleep(2)
        await restart(world, node)
        assert (await client.put()).staged == 0b111111

    run(work, THREE)


def test_writes_still_succeed_during_forced_maintenance():
    async def work(world):
        client = await Client(world).begin()
        await client.leave(world.nodes[2])
        world.crash(world.nodes[2])
        await trio.sleep(2)
        maintenance = core_of(world, world.nodes[0]).maintenance
        obstacle = await maintenance.enter()
        assert (obstacle.is_permanent, "node 3 does not answer" in obstacle.reason) == (False, True)
        assert await core_of(world, world.nodes[0]).stop_gate.check([world.nodes[2]]) is None
        assert await maintenance.enter(force=True) is None
        await client.put()

    run(work, THREE)


def test_an_object_that_is_lost_already_does_not_keep_the_gate_shut():
    async def work(world):
        client = await Client(world).begin()
        part = await client.put()
        for position in (0, 1, 2):
            drive = world.bare[0][position]
            del drive.disk.shards[part.data_id, position]
            owner = drive.disk.index.shards[part.data_id, position].owner
            drive.disk.index.heal[part.data_id, position] = owner, "missing"
        with pytest.raises(UnavailableError, match="unreadable"):
            await client.read_all()
        await trio.sleep(5)
        assert await core_of(world, world.nodes[0]).maintenance.enter() is None

    run(work, THREE)


def test_a_dead_node_is_approved_only_while_the_store_can_do_without_it():
    async def work(world):
        first, second, third = world.nodes
        gate = core_of(world, first).stop_gate
        await (await Client(world).begin()).put()
        world.crash(third)
        await trio.sleep(5)
        assert await gate.check([third]) is None
        world.crash(second)
        await trio.sleep(5)
        assert "too few drives" in (await gate.check([third])).reason

    run(work, THREE)


def test_a_dead_node_is_not_approved_while_an_object_needs_its_shards():
    async def work(world):
        first, _, third = world.nodes
        client = await Client(world).begin()
        part = await client.put()
        await client.leave(third)
        world.crash(third)
        del world.drives_on(first)[0].disk.shards[part.data_id, 0]
        with pytest.raises(UnavailableError, match="unreadable"):
            await client.read_all()
        await trio.sleep(5)
        obstacle = await core_of(world, first).stop_gate.check([third])
        assert "objects would be unreadable" in obstacle.reason

    run(work, THREE)


def test_a_disk_that_hangs_shuts_the_gate_at_once():
    async def work(world):
        first = core_of(world, world.nodes[0])
        assert await first.stop_gate.check([first.me]) is None
        world.drives_on(world.nodes[1])[0].check_location = trio.sleep_forever
        assert "far slower" in (await first.stop_gate.check([first.me])).reason

    run(work, THREE)

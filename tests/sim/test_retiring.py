"""A node is emptied, alive or dead: its places go to free drives of another one, and nothing is missed after that."""

import pytest
import trio

from cluster.admin.retirement import cancel_node_retirement
from cluster.layout.document import NodeEntry
from cluster.topology.changes.members import add_node, remove_node, set_node_state, uses_of
from cluster.topology.changes.positions import PositionRef
from tests.objects.local_store import read_all
from tests.sim.changing import GUEST
from tests.sim.cluster import NODES
from tests.sim.content import content, put_request
from tests.sim.run import simulate
from tests.sim.test_takeovers import quiet_changes

pytestmark = pytest.mark.sim
FIRST, SECOND, THIRD = NODES
VALUES = [(number, size) for number, size in enumerate((100, 70_000, 300_000) * 4)]


async def retire(rng, trace, *, is_dead):
    async with quiet_changes(rng, trace) as (world, bucket):
        store = world.processes[FIRST].store

        async def check():
            for value in VALUES:
                assert await read_all(store, bucket, b"%d" % value[0]) == content(value)

        for value in VALUES:
            await store.put(bucket, b"%d" % value[0], put_request(value, rng))
        world.start(GUEST)
        await world.propose(lambda now: add_node(now, NodeEntry(GUEST, "n4")))
        for position in range(2):
            world.add_drive(GUEST, PositionRef(0, position))
        if is_dead:
            world.processes[THIRD].die()
        await world.propose(lambda now: set_node_state(now, THIRD, "draining"))
        with trio.fail_after(300):
            while uses_of(world.newest_layout, THIRD):
                await trio.sleep(1)
                await check()
        await world.propose(lambda now: remove_node(now, THIRD))
        if not is_dead:
            world.processes[THIRD].die()
        world.processes[SECOND].die()
        await check()


@pytest.mark.parametrize("is_dead", [False, True])
def test_a_node_is_emptied_while_clients_go_on(is_dead):
    simulate(lambda rng, trace: retire(rng, trace, is_dead=is_dead), seed=1)


async def stop_a_retirement(rng, trace):
    async with quiet_changes(rng, trace) as (world, _):

        def own_positions():
            return [one for one in world.newest_layout.sets[0].positions if one.node == THIRD]

        world.start(GUEST)
        await world.propose(lambda now: add_node(now, NodeEntry(GUEST, "n4")))
        for position in range(2):
            world.add_drive(GUEST, PositionRef(0, position))
        await world.propose(lambda now: set_node_state(now, THIRD, "draining"))
        with trio.fail_after(300):
            while not own_positions()[-1].learner:  # noqa: ASYNC110 - a simulator may poll
                await trio.sleep(0.01)
        await cancel_node_retirement(world.processes[FIRST].core, THIRD)
        kept = [one.drive for one in own_positions()]
        await trio.sleep(60)
        assert kept
        assert [one.drive for one in own_positions()] == kept


def test_a_node_whose_retirement_is_stopped_keeps_its_remaining_drives():
    simulate(stop_a_retirement, seed=1)

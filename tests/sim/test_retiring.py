"""Retiring a live or dead node moves its positions to another node without loss of data."""

from functools import partial

import pytest
import trio

from cluster.layout.levels import SUPPORTED_LEVEL
from cluster.layout.members import NodeEntry
from cluster.topology.changes.members import add_node, is_in_use, remove_node, set_node_state
from cluster.topology.changes.positions import PositionRef
from tests.sim.changing import EXTRA_NODE
from tests.sim.quiet_changes import QuietChanges
from tests.support.objects.local_store import read_all
from tests.support.sim.cluster import NODES
from tests.support.sim.content import content, put_request
from tests.support.sim.quiet import quiet_world
from tests.support.sim.run import simulate
from tests.support.topology.layouts import list_positions

pytestmark = pytest.mark.sim
FIRST, SECOND, THIRD = NODES
EXTRA_ENTRY = NodeEntry(EXTRA_NODE, "n4", supported_level=SUPPORTED_LEVEL)
VALUES = [(number, size) for number, size in enumerate((100, 70_000, 300_000) * 4)]


class Rebalancing(QuietChanges):
    """New drives are listed, and the drives may hold several partitions."""

    grow_after_seconds = 1.0


def quiet_changes(rng, trace):
    return quiet_world(rng, trace, delay=0.001, commit=0.001, make_world=Rebalancing)


async def retire(rng, trace, *, is_dead):
    async with quiet_changes(rng, trace) as (world, bucket):
        store = world.processes[FIRST].store

        async def check():
            for value in VALUES:
                assert await read_all(store, bucket, b"%d" % value[0]) == content(value)

        for value in VALUES:
            await store.put(bucket, b"%d" % value[0], put_request(value, rng))
        world.start(EXTRA_NODE)
        await world.propose(lambda now: add_node(now, EXTRA_ENTRY))
        for position in range(2):
            world.add_drive(EXTRA_NODE, PositionRef(0, position))
        if is_dead:
            world.processes[THIRD].die()
        await world.propose(lambda now: set_node_state(now, THIRD, "draining"))
        with trio.fail_after(300):
            while is_in_use(world.newest_layout, THIRD):
                await trio.sleep(1)
                await check()
        await world.propose(lambda now: remove_node(now, THIRD))
        if not is_dead:
            world.processes[THIRD].die()
        world.processes[SECOND].die()
        await check()


@pytest.mark.long
@pytest.mark.parametrize("is_dead", [False, True])
def test_a_node_is_emptied_while_clients_go_on(is_dead):
    simulate(lambda rng, trace: retire(rng, trace, is_dead=is_dead), seed=1)


def has_converged(layout):
    return all(one.is_settled and not one.learner for _, one in list_positions(layout))


async def stop_a_retirement(rng, trace):
    async with quiet_changes(rng, trace) as (world, _):

        def own_positions():
            positions = list_positions(world.newest_layout)
            return [one for _, one in positions if one.node == THIRD]

        kept = {one.drive for one in own_positions()}
        world.start(EXTRA_NODE)
        await world.propose(lambda now: add_node(now, EXTRA_ENTRY))
        for position in range(2):
            world.add_drive(EXTRA_NODE, PositionRef(0, position))
        await world.propose(lambda now: set_node_state(now, THIRD, "draining"))
        with trio.fail_after(300):
            while not any(one.handover for one in own_positions()):  # noqa: ASYNC110 - a simulator may poll
                await trio.sleep(0.01)
        core = world.processes[FIRST].core
        await core.agreement.propose(
            core.registers, partial(set_node_state, node=THIRD, state="active")
        )
        assert own_positions()
        with trio.fail_after(300):
            while not world.newest_layout.mask or not has_converged(world.newest_layout):
                await trio.sleep(0.5)
                for drive in world.hosted:  # moves wait for their cleanup
                    await drive.collect()
        assert {one.drive for one in own_positions()} == kept


@pytest.mark.long
def test_a_node_whose_retirement_is_stopped_keeps_its_remaining_drives():
    simulate(stop_a_retirement, seed=1)

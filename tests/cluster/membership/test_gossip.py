"""Nodes in virtual time spread the layout, and agree on who does background work."""

from contextlib import asynccontextmanager
from functools import partial
from random import Random

import trio
from msgspec.structs import replace

from cluster.layout.encoding import encode_layout
from cluster.membership.gossip import LayoutNotAdopted, Rumors
from cluster.node.core import Core
from tests.support.sim.network import SimNetwork
from tests.support.sim.run import SimRuntime
from tests.support.topology.layouts import make_layout


@asynccontextmanager
async def running(size):
    """Nodes without drives, of which only the pings and the gossip run."""
    layout = make_layout(size, 1, size, 0)
    async with trio.open_nursery() as nursery:
        network, cores = SimNetwork(Random(1), nursery), []
        for node in layout.members:
            transport, runtime = network.transport(node), SimRuntime(Random(node))
            core = Core(
                node, layout, own=dict, transport=transport, runtime=runtime, nursery=nursery
            )
            cores.append(core)
            nursery.start_soon(transport.serve, core.server.handle)
            nursery.start_soon(core.peers.run, core.agreement.wait_changed)
            nursery.start_soon(core.gossip.run)
        await trio.sleep(2)
        yield network, cores
        nursery.cancel_scope.cancel()


def cut_off(network, cores, lonely):
    for core in cores:
        if core is not lonely:
            network.partition(core.me, lonely.me)


async def test_a_new_layout_reaches_connected_nodes_at_once_and_a_partitioned_one_later(
    autojump_clock,
):
    async with running(4) as (network, cores):
        cut_off(network, cores, cores[-1])
        for epoch in (2, 3, 4):
            await cores[0].agreement.adopt(encode_layout(replace(cores[0].layout, epoch=epoch)))
            await trio.sleep(0.1)
            assert [core.layout.epoch for core in cores] == [epoch, epoch, epoch, 1]
        await trio.sleep(10)
        network.heal()
        await trio.sleep(2)
        assert cores[-1].layout.epoch == 4


async def test_background_work_leaves_a_node_only_after_a_long_outage(autojump_clock):
    async with running(3) as (network, cores):
        is_routable = partial(cores[0].peers.is_routable, cores[-1].me)
        cut_off(network, cores, cores[-1])
        with trio.fail_after(25):
            while any(core.is_up(cores[-1].me) for core in cores[:-1]):  # noqa: ASYNC110 - virtual time
                await trio.sleep(0.1)
        await trio.sleep(25)
        assert is_routable()
        assert not cores[0].is_up(cores[-1].me)
        await trio.sleep(8)
        assert not is_routable()
        network.heal()
        await trio.sleep(2)
        assert is_routable()
        assert not cores[0].peers.is_routable(77)


async def test_only_a_majority_marks_a_node_offline(autojump_clock):
    def count_routable():
        return [sum(core.peers.is_routable(other.me) for other in cores) for core in cores]

    async with running(3) as (network, cores):
        network.partition(cores[0].me, cores[2].me)
        await trio.sleep(60)
        assert not cores[0].is_up(cores[2].me)
        assert count_routable() == [3, 3, 3]
        network.partition(cores[1].me, cores[2].me)
        await trio.sleep(35)
        assert count_routable() == [2, 2, 3]


async def test_an_invalid_layout_is_logged_once_and_changes_nothing(autojump_clock):
    async with running(2) as (_, (core, liar)):
        for _ in range(3):
            core.gossip.receive(liar.me, Rumors(b"no layout"))
            await trio.sleep(1)
        (refused,) = [e for e in core.runtime.events if isinstance(e, LayoutNotAdopted)]
        assert (refused.peer, core.layout.epoch) == (str(liar.me), 1)

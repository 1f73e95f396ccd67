"""A cluster that has grown from one zone to three survives the loss of each of them."""

from functools import partial

import pytest
import trio

from cluster.base.ids import NodeId
from cluster.erasure.profile import Profile
from cluster.layout.levels import SUPPORTED_LEVEL
from cluster.layout.members import NodeEntry
from cluster.metadata.commit import RegisterSettings
from cluster.topology.changes.members import add_node, change_node
from cluster.topology.planner import assignment
from cluster.topology.remaining import remaining_tolerance
from tests.sim.moving import STILL, MovingWorld
from tests.support.objects.local_store import read_all
from tests.support.sim.cluster import NODES
from tests.support.sim.content import content, put_request
from tests.support.sim.quiet import QuietWorld, quiet_world
from tests.support.sim.run import simulate

pytestmark = pytest.mark.sim
# Most machines are in one zone, so spreading over machines alone would not survive its loss.
ZONES = {"a": NODES, "b": (NodeId(4),), "c": (NodeId(5),)}


class ZonedWorld(MovingWorld):
    """Three machines with one drive each and no faults, which do not rebuild the drives of a lost zone."""

    mixed_share = 0
    profiles = (Profile(2, 1),)
    shares, rebuild_seconds = QuietWorld.shares, QuietWorld.rebuild_seconds


async def propose(core, change):
    await core.agreement.propose(core.registers, change)


async def count_tolerated_zones(core):
    drives = await core.drive_statuses()
    return remaining_tolerance(core.layout, drives, can_read=True, can_write=True).zones


async def grow(world, *, names_zones_last):
    core = world.processes[NODES[0]].core
    for zone, nodes in ZONES.items():
        for node in nodes:
            if node not in NODES:
                world.start(node)
                entry = NodeEntry(node, f"n{node}", supported_level=SUPPORTED_LEVEL)
                await propose(core, lambda now, entry=entry: add_node(now, entry))
                world.add_drive(node)
            if not names_zones_last:
                await propose(core, partial(change_node, node=node, zone=zone))
        await world.wait_converged()
    if names_zones_last:
        assert await count_tolerated_zones(core) is None
        for zone, nodes in ZONES.items():
            for node in nodes:
                await propose(core, partial(change_node, node=node, zone=zone))
        assert await count_tolerated_zones(core) == 0  # nothing has moved yet
        await world.wait_converged()


async def lose(world, zone):
    core = next(one.core for node, one in world.processes.items() if node not in ZONES[zone])
    assert await count_tolerated_zones(core) == 1
    for node in ZONES[zone]:
        world.processes[node].die()
    await trio.sleep(5)
    assert core.describe_lost_quorum() == ""
    assert await count_tolerated_zones(core) == 0
    old = await core.store.get_bucket("sim")
    for key, value in STILL.items():
        assert await read_all(core.store, old, key) == content(value)
    await propose(core, partial(change_node, node=core.me, name=f"outlived-{zone}"))
    new = await core.store.create_bucket(f"without-{zone}", "root", b"")
    await core.store.put(new, b"1", put_request(STILL[b"1"], world.rng))
    assert await read_all(core.store, new, b"1") == content(STILL[b"1"])
    # No real node starts before the writes that it has missed are recorded in hints, on which the status relies.
    await trio.sleep(2 * RegisterSettings().straggler_seconds)
    for node in ZONES[zone]:
        world.start(node)
    with trio.fail_after(120):
        while await count_tolerated_zones(core) != 1:  # noqa: ASYNC110 - a simulator may poll
            await trio.sleep(1)
    await world.settle()


@pytest.mark.long
@pytest.mark.parametrize("names_zones_last", [False, True])
def test_each_of_three_zones_may_be_lost(monkeypatch, names_zones_last):
    async def main(rng, trace):
        quiet = quiet_world(rng, trace, delay=0.001, commit=0.001, make_world=ZonedWorld)
        async with quiet as (world, bucket):
            for key, value in STILL.items():
                await world.processes[NODES[0]].store.put(bucket, key, put_request(value, rng))
            await grow(world, names_zones_last=names_zones_last)
            for zone in ZONES:
                await lose(world, zone)

    monkeypatch.setattr(assignment, "POSITIONS_PER_DISK", 4)
    simulate(main, seed=1)

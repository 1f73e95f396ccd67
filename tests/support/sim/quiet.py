"""A cluster without faults and with fixed latencies, for tests that count or measure."""

import math
from contextlib import asynccontextmanager

import trio

from tests.support.sim.cluster import NODES, ClusterWorld
from tests.support.sim.network import LinkSettings
from tests.support.sim.shapes import Shape


class QuietWorld(ClusterWorld):
    """A cluster without extreme settings, whose nodes do not poll the layout register."""

    shapes = (Shape(),)  # scripts rely on which drive has which position
    shares = (0.0,)
    layout_seconds = math.inf
    space_seconds = 30


@asynccontextmanager
async def quiet_world(rng, trace, *, delay, commit, read=0.0, make_world=QuietWorld):
    """Yields a connected cluster and a bucket.

    `delay`, `commit` and `read` are latencies in seconds. Everything else takes no time.
    """
    async with trio.open_nursery() as nursery:
        world = make_world(rng, nursery, trace)
        links = LinkSettings(delay=delay, jitter=0.0, bandwidth=1e15)
        world.network.settings = links
        for one in NODES:
            for other in NODES:
                world.network.link(one, other).settings = links
        for drive in world.drives:
            drive.faults.commit_seconds, drive.faults.read_seconds = commit, read
        await world.settle()
        # The rebalancer of a new store lists its drives, and that epoch would disturb the measurements.
        while not _lists_all_drives(world.newest_layout):  # noqa: ASYNC110
            await trio.sleep(0.1)
        bucket = await world.processes[NODES[0]].store.create_bucket("sim", "root", b"")
        await trio.sleep(2)  # lets the drives make their ballot ceilings durable
        yield world, bucket
        nursery.cancel_scope.cancel()


def _lists_all_drives(layout):
    return all(ref.drive in layout.entries for ref in layout.all_drives())

"""Measures PUTs in virtual time."""

from random import Random

import trio
from msgspec.structs import replace

from cluster.base.errors import NotFoundError
from tests.support.sim.content import Bytes, put_request
from tests.support.sim.network import LinkSettings
from tests.support.sim.run import simulate
from tests.support.sim.scripted import Plan, ScriptedCluster, scripted_scenario

LINKS = LinkSettings(jitter=0.0, bandwidth=1e9)
# one drive on each node, so k + 1 shards are possible without one node
SIX = Plan(nodes=6, links=LINKS)
THREE = Plan(nodes=3, links=LINKS)


def run(work, plan=SIX, seed=1):
    simulate(scripted_scenario(plan, work, seed), seed=seed)


class Sender(Bytes):
    """A body that calls `happens` once `at` bytes have been read."""

    def __init__(self, data, at, happens):
        super().__init__(data, Random(1))
        self._when, self._happens = at, happens

    async def readinto(self, buffer):
        if self.at >= self._when and self._happens is not None:
            happens, self._happens = self._happens, None
            happens()
        return await super().readinto(buffer)


async def timed_put(world: ScriptedCluster, size, *, happens=None, key=b"key"):
    store = world.processes[world.nodes[0]].store
    try:
        bucket = await store.get_bucket("sim")
    except NotFoundError:
        bucket = await store.create_bucket("sim", "me", b"")
    request = put_request((1, size), Random(1))
    if happens is not None:
        source = Sender(request.source.data, size // 2, happens)
        request = replace(request, source=source)
    begun = trio.current_time()
    version = await store.put(bucket, key, request)
    return trio.current_time() - begun, version.parts[0]


def holders(world, part, set_id=0):
    drives = enumerate(world.bare[set_id])
    return [position for position, drive in drives if drive.disk.holds(part.data_id, position)]

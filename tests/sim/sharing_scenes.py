"""Scenarios in which objects share a body."""

import contextvars
import math
from contextlib import asynccontextmanager
from functools import partial

import attrs
import trio

from cluster.erasure.profile import Profile
from cluster.metadata.register_client import RegisterClient
from cluster.objects.sharing.spaces import read_savings
from tests.sim.client_world import LIMITS, make_plan
from tests.sim.sharing_world import create_sharing_bucket, read_and_verify
from tests.support.sim.content import put_request
from tests.support.sim.mutants import replaced
from tests.support.sim.scripted import ScriptedCluster
from tests.support.sim.world import with_retries

SIZE = 5000
VALUE = (1, SIZE)
_STEPS = contextvars.ContextVar("steps", default=None)


def _stepped(usual):
    async def step(*args, **options):
        if (steps := _STEPS.get()) is not None:
            await steps.before_step()
        return await usual(*args, **options)

    return step


class DedupCluster(ScriptedCluster):
    """Three nodes without faults, and a bucket that deduplicates."""

    @property
    def store(self):
        return self.processes[1].store

    async def put(self, key, value=VALUE, node=1):
        version = await self.processes[node].store.put(
            self.bucket, key, put_request(value, self.rng)
        )
        return version.parts[0]

    async def read(self, key):
        return await with_retries(partial(read_and_verify, self.store, self.bucket, key))

    async def references(self, *keys):
        found = [await self.store.get(self.bucket, key) for key in keys if await self.read(key)]
        return [part for one in found for part in await one.parts()]

    async def savings(self):
        (savings,) = (await read_savings(self.store.context, [self.bucket])).values()
        return savings

    def shards(self):
        return sum(len(drive.disk.index.shards) for drive in self.drives())


@asynccontextmanager
async def scene(rng, trace, *, checks=True, limits=LIMITS):
    plan = make_plan(rng)
    healing = attrs.evolve(plan.healing, limits=limits, reference_seconds=1 if checks else math.inf)
    plan = attrs.evolve(plan, profile=Profile(2, 1), healing=healing, limits=limits)
    with (
        replaced(RegisterClient, "_read_newest", _stepped),
        replaced(RegisterClient, "query_key_space", _stepped),
        replaced(RegisterClient, "commit", _stepped),
    ):
        async with trio.open_nursery() as nursery:
            world = DedupCluster(rng, nursery, plan, trace.log)
            await world.settle()
            nursery.start_soon(world.run_cleanup)
            world.bucket = await create_sharing_bucket(world.store, "sim")
            yield world
            nursery.cancel_scope.cancel()

"""Helpers for scripted scenarios that write to one bucket."""

from itertools import count

from tests.support.sim.run import simulate
from tests.support.sim.scripted import Plan, ScriptedCluster, scripted_scenario

SIZE = 200_000


def run(work, plan=None, seed=1):
    simulate(scripted_scenario(plan or Plan(), work, seed), seed=seed)


def fill_up(world: ScriptedCluster, drives: int = 6) -> None:
    for drive in world.drives()[:drives]:
        drive.faults.full = True


async def new_bucket(world: ScriptedCluster):
    """Returns the store of the first node, a bucket, and a function that generates new keys."""
    store = world.processes[world.nodes[0]].store
    numbers = count()
    bucket = await store.create_bucket("sim", "me", b"")
    return store, bucket, lambda: b"%d" % next(numbers)

"""Scenarios in a store of version 1.0 that has several erasure sets."""

from tests.support.sim.run import simulate
from tests.support.sim.scripted import Plan, ScriptedCluster, scripted_scenario

SIZE = 200_000


def run(work, plan=None, seed=1):
    simulate(scripted_scenario(plan or Plan(sets=2), work, seed), seed=seed)


def fill_up(world: ScriptedCluster, set_id: int, count: int = 6) -> None:
    for drive in world.bare[set_id][:count]:
        drive.faults.full = True


async def bucket_in_the_first_set(world: ScriptedCluster):
    """Returns a store, a bucket, and a function that generates keys whose home set is the first."""
    layout, store = world.layout, world.processes[world.nodes[0]].store
    keys = iter(range(1_000_000))
    bucket = await store.create_bucket("sim", "me", b"")
    assert bucket.placement_sets == tuple(s.set_id for s in layout.partitions)

    def key():
        while True:
            name = b"%d" % next(keys)
            if store.context.key_ref(bucket, name).set_id == 0:
                return name

    return store, bucket, key

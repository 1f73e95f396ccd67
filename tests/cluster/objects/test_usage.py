"""The usage of a bucket equals what a listing finds, whatever has happened to the drives."""

import pytest
import trio

from cluster.base.errors import QuorumError
from cluster.objects.model import Versioning
from tests.cluster.objects.usage import check_usage
from tests.support.objects.local_store import open_store, put_request
from tests.support.sim.cluster import NODES
from tests.support.sim.quiet import quiet_world
from tests.support.sim.run import simulate


async def test_real_drives_count_each_bucket_and_keep_the_counts(tmp_path):
    async with open_store(tmp_path) as local:
        store = local.store
        plain = await store.create_bucket("plain", "root", b"")
        versioned = await store.create_bucket("versioned", "root", b"", Versioning.ENABLED)
        for bucket in (plain, versioned):
            for key, size in ((b"a", 10), (b"a", 20), (b"b", 50_000), (b"c", 0)):
                await store.put(bucket, key, put_request(bytes(size)))
            await store.delete(bucket, b"c")
            await store.create_upload(bucket, b"u", b"")
    async with open_store(tmp_path) as local:
        one, other = [await check_usage(local.store, bucket) for bucket in (plain, versioned)]
        assert (one.objects, one.versions, one.delete_markers, one.bytes) == (2, 2, 0, 50_020)
        assert (other.objects, other.versions, other.delete_markers) == (2, 4, 1)
        assert await local.store.usage([versioned, plain]) == [other, one]


def in_cluster(test):
    def run():
        async def main(rng, trace):
            async with quiet_world(rng, trace, delay=0.001, commit=0.001) as (world, bucket):
                await test(world, bucket)

        simulate(main, seed=1)

    run.__name__ = test.__name__
    return pytest.mark.sim(run)


@in_cluster
async def test_spilled_versions_count_once(world, bucket):
    store = world.processes[NODES[0]].store
    bucket = await store.set_versioning(bucket, Versioning.ENABLED)
    versions = [await store.put(bucket, b"k", put_request(bytes(n))) for n in range(40)]
    await trio.sleep(1)
    assert (await check_usage(store, bucket)).versions == 40
    for version in versions[5:][::-1]:
        await store.delete(bucket, b"k", version_id=version.version_id)
    await trio.sleep(1)
    assert (await check_usage(store, bucket)).versions == 5


@pytest.mark.long
@in_cluster
async def test_a_node_that_has_missed_writes_does_not_rely_on_its_own_drives(world, bucket):
    store = world.processes[NODES[0]].store
    await store.put(bucket, b"gone", put_request(bytes(1000)))
    world.processes[NODES[1]].die()
    await trio.sleep(5)
    await store.delete(bucket, b"gone")
    for number in range(5):
        await store.put(bucket, b"%d" % number, put_request(b"x"))
    await trio.sleep(5)
    world.start(NODES[1])
    await trio.sleep(1)
    behind = [d for d in world.drives if d.disk.index.totals([bucket.bucket_id])[0].objects == 1]
    assert len(behind) == 2
    (counts,) = await world.processes[NODES[1]].store.usage([bucket])
    assert (counts.objects, counts.bytes) == (5, 5)
    await trio.sleep(30)
    assert all(d.disk.index.totals([bucket.bucket_id]) == [counts] for d in world.drives)
    for node in NODES[1:]:
        world.processes[node].die()
    await trio.sleep(5)
    with pytest.raises(QuorumError):
        await store.usage([bucket])

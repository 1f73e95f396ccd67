"""Reads prefer nearby drives, and hedge late replies within a budget."""

from random import Random

import attrs
import pytest
import trio

from cluster.erasure.profile import Profile
from cluster.objects.settings import ObjectSettings
from tests.sim.reading import SIZE, read
from tests.support.sim.content import put_request
from tests.support.sim.network import LinkSettings
from tests.support.sim.run import simulate
from tests.support.sim.scripted import Plan, ScriptedCluster, scripted_scenario

pytestmark = pytest.mark.sim
HEDGED, PLAIN = ObjectSettings(), ObjectSettings(hedge_share=0.0)


class ReadCounter:
    """Counts the reads that a node starts from now on, and those that it hedges."""

    def __init__(self, times):
        self.started = self.hedged = 0
        self._note_start, self._try_hedge = times.note_start, times.try_hedge
        times.note_start, times.try_hedge = self.note_start, self.try_hedge

    def note_start(self):
        self.started += 1
        self._note_start()

    def try_hedge(self):
        is_allowed = self._try_hedge()
        self.hedged += is_allowed
        return is_allowed


async def timed_reads(world: ScriptedCluster, count: int) -> list[float]:
    store = world.processes[world.nodes[0]].store
    bucket = await store.create_bucket("sim", "me", b"")
    await store.put(bucket, b"key", put_request((1, SIZE), Random(1)))
    await trio.sleep(2)
    return [await timed(store, bucket) for _ in range(count)]


async def timed(store, bucket) -> float:
    begun = trio.current_time()
    await read(store, bucket)
    took = trio.current_time() - begun
    await trio.sleep(0.05)
    return took


def count_reads(world: ScriptedCluster) -> dict[bytes, int]:
    counts = {}
    for drive in world.bare[0]:
        counts[drive.drive_id] = 0
        inner = drive.read_blocks

        async def counting(*args, inner=inner, drive_id=drive.drive_id):
            counts[drive_id] += 1
            return await inner(*args)

        drive.read_blocks = counting
    return counts


def run(work, plan=None, seed=1):
    simulate(scripted_scenario(plan or Plan(), work, seed), seed=seed)


def test_a_reader_asks_its_own_drives_and_then_the_nearest():
    async def work(world):
        near, far = world.nodes[1:]
        for one, other in ((world.nodes[0], far), (far, world.nodes[0])):
            world.network.link(one, other).settings = attrs.evolve(world.plan.links, delay=0.01)
        await trio.sleep(10)
        counts = count_reads(world)
        await timed_reads(world, 5)
        nodes = {world.node_of(drive) for drive, count in counts.items() if count}
        assert nodes == {world.nodes[0], near}

    run(work)


def test_near_data_is_read_before_local_parity_on_fast_links():
    async def work(world):
        await trio.sleep(10)
        store = world.processes[world.nodes[5]].store  # without drives of the set's first five
        bucket = await store.create_bucket("sim", "me", b"")
        await store.put(bucket, b"key", put_request((1, SIZE), Random(1)))
        for _ in range(10):  # links count as slow until they have been measured
            await read(store, bucket)
        counts = count_reads(world)
        await read(store, bucket)
        read_from = [position for position, count in enumerate(counts.values()) if count]
        assert read_from == [0, 1, 2, 3]

    run(work, Plan(nodes=6, links=LinkSettings(delay=0.0001, jitter=0.0002, bandwidth=1e9)))


@pytest.mark.long
def test_a_stream_from_distant_nodes_gets_several_chunks_in_each_round_trip():
    round_trip, chunks = 0.02, 9

    async def work(world):
        store = world.processes[world.nodes[0]].store
        bucket = await store.create_bucket("sim", "me", b"")
        size = chunks * store.context.layout().chunk
        await store.put(bucket, b"key", put_request((1, size), Random(1)))
        await trio.sleep(10)
        await read(store, bucket, size=size)  # measures the links
        begun = trio.current_time()
        await read(store, bucket, size=size)
        assert trio.current_time() - begun < 5 * round_trip  # the record, the first chunk, the rest

    links = LinkSettings(delay=round_trip / 2, jitter=0.0, bandwidth=1e11, window=4 << 20)
    run(work, Plan(links=links))


def slow_disks(world, node, seconds):
    for drive in world.drives_on(node):
        drive.faults.read_seconds = seconds


@pytest.mark.long
@pytest.mark.parametrize("objects", [HEDGED, PLAIN], ids=["hedged", "not hedged"])
def test_a_node_that_becomes_slow_does_not_make_reads_slow(objects):
    """Its pings are fast but its disks are slow, so reads are hedged and soon avoid it."""

    async def work(world):
        before = await timed_reads(world, 20)
        slow_disks(world, world.nodes[1], 1.0)
        store = world.processes[world.nodes[0]].store
        bucket = await store.get_bucket("sim")
        reads = ReadCounter(store.context.read_times)
        after = [await timed(store, bucket) for _ in range(100)]
        usual = sorted(before)[len(before) // 2]
        if objects is HEDGED:
            assert max(after) < usual + 0.2
            assert sum(after) / len(after) < usual + 0.01
        else:
            assert max(after) > 0.4
        assert reads.hedged <= 10 + 0.03 * reads.started

    run(work, Plan(objects=objects))


def test_reads_prefer_remote_drives_to_a_slow_local_one():
    async def work(world):
        await timed_reads(world, 20)
        slow_disks(world, world.nodes[0], 1.0)
        store = world.processes[world.nodes[0]].store
        bucket = await store.get_bucket("sim")
        after = [await timed(store, bucket) for _ in range(50)]
        assert sorted(after)[45] < 0.05

    run(work)


@pytest.mark.long
def test_hedged_reads_stay_within_their_budget_when_all_drives_are_slow():
    async def work(world):
        await timed_reads(world, 20)
        store = world.processes[world.nodes[0]].store
        bucket = await store.get_bucket("sim")
        reads = ReadCounter(store.context.read_times)
        for node in world.nodes:
            slow_disks(world, node, 1.0)
        for _ in range(60):
            await timed(store, bucket)
        assert reads.hedged <= 10 + 0.03 * reads.started + 1
        assert reads.hedged > 0

    run(work)


def test_a_damaged_and_a_missing_shard_are_replaced_at_once():
    async def work(world):
        store = world.processes[world.nodes[0]].store
        bucket = await store.create_bucket("sim", "me", b"")
        version = await store.put(bucket, b"key", put_request((1, SIZE), Random(1)))
        data_id = version.parts[0].data_id
        usual = await timed(store, bucket)
        del world.bare[0][0].disk.shards[data_id, 0]
        shard = world.bare[0][1].disk.shards[data_id, 1]
        shard.blocks[0] = (b"\0" * len(shard.blocks[0][0]), shard.blocks[0][1])
        assert await timed(store, bucket) < 3 * usual + 0.01

    run(work, Plan(links=LinkSettings(jitter=0.0)))


def test_a_set_without_parity_has_nothing_to_hedge_with():
    async def work(world):
        await timed_reads(world, 3)
        slow_disks(world, world.nodes[1], 0.5)
        store = world.processes[world.nodes[0]].store
        assert await timed(store, await store.get_bucket("sim")) > 0.2

    run(work, Plan(profile=Profile(3, 0), machines=("one",) * 3))


def test_the_arguments_of_a_listing_may_be_longer_than_any_key():
    async def work(world):
        store, long = world.processes[world.nodes[0]].store, b"k" * 2000
        bucket = await store.create_bucket("sim", "me", b"")
        for key in (long[:1024], b"z"):
            await store.put(bucket, key, put_request((1, 10), Random(1)))

        async def keys(prefix=b"", delimiter=b"", start=b""):
            page = await store.list(
                bucket, prefix=prefix, delimiter=delimiter, start=start, limit=9
            )
            return [entry.key for entry in page.entries]

        assert await keys(prefix=long) == []
        assert await keys(start=long) == [b"z"]
        assert await keys(delimiter=long) == [long[:1024], b"z"]
        assert await store.list_uploads(bucket, prefix=long, start=b"", limit=9) == ([], False)
        upload = await store.create_upload(bucket, b"z", b"")
        assert await store.list_parts(bucket, b"z", upload, after=70_000, limit=9) == ([], False)

    run(work)

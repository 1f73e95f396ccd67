"""After uploads, aborts, crashes and deletions, the drives hold only the live data, without the help of a scrub."""

from contextlib import asynccontextmanager, suppress
from functools import partial

import attrs
import pytest
import trio

from cluster.base.errors import ClusterError, NotFoundError
from cluster.engine.rows.unreferenced import UnreferencedShards
from cluster.erasure.profile import Profile
from cluster.healing.settings import HealingSettings
from cluster.objects.model import Absent, BodySummary, PartChoice, Quota, Versioning
from cluster.register.age_rule import Limits
from cluster.register.records import PARTS_IN_RECORD
from tests.support.sim.content import content, part_request, put_request
from tests.support.sim.mutants import replaced
from tests.support.sim.run import simulate
from tests.support.sim.scripted import Plan, ScriptedCluster

pytestmark = pytest.mark.sim
DAY_MS = 25 * 3_600_000
LIMITS = Limits(op_ttl_ms=10_000)
HEALING = HealingSettings(limits=LIMITS, reference_seconds=2.0, reference_again_ms=2_000)
SIZE = 20_000
KEYS = (b"a", b"b", b"c", b"d")


class Store(ScriptedCluster):
    """Three nodes with one drive each, and one bucket."""

    @property
    def store(self):
        return self.processes[1].store

    def stored_bodies(self):
        return {data_id for drive in self.drives() for data_id, _ in drive.disk.shards}

    async def counted_bytes(self):
        return sum([await drive._rows.estimate_garbage() for drive in self.drives()])

    async def read_live_bodies(self):
        """Returns the bodies of all objects."""
        live = set()
        for key in KEYS:
            with suppress(NotFoundError):
                found = await self.store.get(self.bucket, key, for_reading=True)
                live.update(part.data_id for part in await found.parts())
        return live


async def never_scrub(*_):
    pass


@asynccontextmanager
async def running_store(rng, trace, quota=None):
    plan = Plan(profile=Profile(2, 1), limits=LIMITS, healing=HEALING, grace_ms=2_000)
    plan.registers = attrs.evolve(plan.registers, op_ttl_ms=LIMITS.op_ttl_ms, round_seconds=1.0)
    with replaced(UnreferencedShards, "search_old", lambda _: never_scrub):
        async with trio.open_nursery() as nursery:
            world = Store(rng, nursery, plan, trace.log)
            await world.settle()
            nursery.start_soon(world.run_cleanup)
            world.bucket = await world.store.create_bucket(
                "sim", "root", b"", Versioning.UNVERSIONED, quota
            )
            yield world
            nursery.cancel_scope.cancel()


async def upload_in_parts(world, store, key):
    """Sends parts, some of them twice, and completes or aborts the upload while one more is on its way."""
    rng, bucket = world.rng, world.bucket
    upload = await store.create_upload(bucket, key, b"")

    async def send(number):
        request = part_request(content((rng.randrange(1000), SIZE)), rng)
        return await store.put_part(bucket, key, upload, number, request)

    async def send_late():
        with suppress(ClusterError), trio.move_on_after(rng.choice([0.02, 0.05, 10])):
            await send(100)

    count = rng.choice([1, 2, PARTS_IN_RECORD + 1])
    parts = {number: await send(number) for number in [1, *range(1, count + 1)]}
    await trio.sleep(
        rng.choice([0, 0, 12])
    )  # the part's register then forgets what it has replaced
    parts[1] = await send(1)
    choices = [PartChoice(number=number, etag=part.etag) for number, part in parts.items()]
    async with trio.open_nursery() as nursery:
        nursery.start_soon(send_late)
        await trio.sleep(rng.uniform(0, 0.02))
        with suppress(ClusterError):
            if rng.random() < 0.5:
                await store.abort_upload(bucket, key, upload)
            else:
                summary = BodySummary(etag="parts", attributes=b"")
                await store.complete_upload(bucket, key, upload, choices, lambda *_: summary)


async def send_requests(world):
    rng, bucket = world.rng, world.bucket
    for _ in range(12):
        process, key = world.processes[rng.choice(world.nodes)], rng.choice(KEYS)
        request = put_request((rng.randrange(1000), SIZE), rng, rng.choice([(), (Absent(),)]))
        kind = rng.choice(["put", "hang up", "hang up", "parts", "delete"])
        with suppress(ClusterError), trio.move_on_after(20):
            if kind == "parts":
                await upload_in_parts(world, process.store, key)
            elif kind == "delete":
                await process.store.delete(bucket, key)
            else:
                with trio.move_on_after(rng.uniform(0, 0.03) if kind == "hang up" else 20):
                    await process.store.put(bucket, key, request)
        await trio.sleep(rng.uniform(0, 0.1))


async def crash_nodes(world):
    for _ in range(8):
        await trio.sleep(world.rng.uniform(0.05, 0.4))
        node = world.rng.choice(world.nodes)
        world.crash(node)
        await trio.sleep(world.rng.choice([0, 0.1, 1]))
        world.start(node)


async def abort_open_uploads(world):
    uploads, _ = await world.store.list_uploads(world.bucket, prefix=b"", start=b"", limit=1000)
    for info in uploads:
        await world.store.abort_upload(world.bucket, info.key, info.upload.upload_id)


async def history(rng, trace, *, crashes):
    async with running_store(rng, trace, rng.choice([None, Quota(bytes=1 << 30)])) as world:
        async with trio.open_nursery() as nursery:
            for _ in range(4):
                nursery.start_soon(send_requests, world)
            if crashes:
                nursery.start_soon(crash_nodes, world)
        await trio.sleep(10)
        await abort_open_uploads(world)
        await trio.sleep(25)
        live = await world.read_live_bodies()
        shards = [shard for drive in world.drives() for shard in drive.disk.index.shards.values()]
        left = sum(shard.payload_bytes for shard in shards if shard.data_id not in live)
        assert await world.counted_bytes() == left
        if crashes:
            world.runtime.offset_ms += DAY_MS
            for process in world.processes.values():
                process.runtime.offset_ms += DAY_MS
            await trio.sleep(10)
        assert world.stored_bodies() == live
        assert await world.counted_bytes() == 0
        assert await world.read_live_bodies() == live


async def late_part_and_hang_ups(rng, trace):
    async with running_store(rng, trace) as world:
        store, bucket = world.store, world.bucket
        upload = await store.create_upload(bucket, b"a", b"")
        request = part_request(content((1, SIZE)), rng)
        read = request.source.readinto

        async def abort_and_read(buffer):
            with suppress(NotFoundError):
                await store.abort_upload(bucket, b"a", upload)
            return await read(buffer)

        request.source.readinto = abort_and_read
        with pytest.raises(NotFoundError):
            await store.put_part(bucket, b"a", upload, 1, request)
        for milliseconds in range(30):
            with trio.move_on_after(milliseconds / 1000):
                await store.put(bucket, b"b", put_request((milliseconds, SIZE), rng))
        await trio.sleep(10)
        assert world.stored_bodies() == await world.read_live_bodies()


def test_a_late_part_and_cancelled_uploads_do_not_wait_for_the_age_rule():
    simulate(late_part_and_hang_ups, seed=1)


@pytest.mark.long
@pytest.mark.parametrize("crashes", [False, True])
@pytest.mark.parametrize("seed", range(1, 6))
def test_what_a_history_leaves_is_counted_and_gone_after_a_day(seed, crashes):
    simulate(partial(history, crashes=crashes), seed=seed)

"""Checks that transitions, restores and deletions under faults lose and leak no data (I25)."""

from contextlib import ExitStack, aclosing, asynccontextmanager, suppress
from functools import partial

import trio

from cluster.base.errors import CorruptError, NotFoundError
from cluster.objects.model import (
    NULL_VERSION,
    BodySummary,
    Cause,
    PartChoice,
    Versioning,
    VersionPosition,
)
from cluster.register import spill
from cluster.register.tiering import TaskQueue
from ext.tier.restore import Restorer, RestoreRequest, request_restore
from ext.tier.tasks import read_tasks
from ext.tier.transition import TransferSettings, transition_version
from ext.tier.worker import TaskSettings, TierWorker
from tests.sim.client_world import LIMITS, SHAPES, ClientWorld
from tests.support.sim.checkers import ViolationError
from tests.support.sim.content import content, part_request, put_request, tag_of, value_of
from tests.support.sim.mutants import replaced
from tests.support.sim.shapes import Shape
from tests.support.sim.tier_storage import FOREIGN, TIERS, SimStorage, SimTiers
from tests.support.sim.world import with_retries

KEYS = (b"a", b"b")
TRANSFER = TransferSettings(block=8192, seconds=3.0, slowest_rate=1 << 30)
TASKS = TaskSettings(poll_seconds=0.5, grace_seconds=0.5, retry_seconds=1.0)
DAY_MS = 2_000  # of restores
SMALLEST = Shape()


class TierWorld(ClientWorld):
    """The nodes and faults of ClientWorld, with tiers and their workers."""

    def __init__(self, rng, nursery, log, shape) -> None:
        self.tiers = SimTiers()
        self.only_worker = (
            None  # the node that runs the tasks; by default, all nodes run all of them
        )
        self.done: list[str] = []
        super().__init__(rng, nursery, log, shape)

    def start(self, node):
        process = super().start(node)
        context = process.store.context
        context.tiers.connect(SimStorage(self.tiers, process.died))

        async def list_tiers():
            return TIERS if self.only_worker in {None, node} else ()

        worker = TierWorker(
            context=context,
            restorer=Restorer(
                context,
                partial(_expiry, context),
                LIMITS.max_put_ms,
                Cause("restored"),
                Cause("expired"),
            ),
            settings=TASKS,
            list_tiers=list_tiers,
            is_mine=lambda _: True,
            may_delete=lambda: True,
            activity=process.core.activity,
            wait_running=trio.lowlevel.checkpoint,
        )

        async def work():
            async with trio.open_nursery() as nursery:
                nursery.start_soon(worker.run)
                await process.died.wait()
                nursery.cancel_scope.cancel()

        self.nursery.start_soon(work)
        return process

    @property
    def store(self):
        return self.processes[self.nodes[0]].store

    # -- what clients and the lifecycle scan do

    async def write(self, store, bucket, key, parts=0, size=40_000):
        value = (next(self._numbers), size)
        if not parts:
            return await store.put(bucket, key, put_request(value, self.rng))
        upload, step, choices = await store.create_upload(bucket, key, b""), -(-size // parts), []
        for number in range(1, parts + 1):
            body = part_request(content(value)[(number - 1) * step : number * step], self.rng)
            part = await store.put_part(bucket, key, upload, number, body)
            choices.append(PartChoice(number=number, etag=part.etag))
        summary = BodySummary(etag=tag_of(value), attributes=b"")
        return await store.complete_upload(bucket, key, upload, choices, lambda *_: summary)

    async def transition(self, store, bucket, key, version, tier=TIERS[0]) -> bool:
        return await transition_version(
            store.context,
            bucket,
            key,
            version,
            tier,
            lambda _: tier.encode(),
            TRANSFER,
            Cause("moved"),
        )

    async def restore(self, store, bucket, key, version):
        expiry_of = partial(_expiry, store.context)
        asked = RestoreRequest(key, id_of(version), 1, expiry_of, Cause("requested"))
        return await request_restore(store.context, bucket, asked)

    async def read(self, store, bucket, key, version, start=0, stop=None) -> None:
        """Raises ViolationError unless it gets the right bytes, or an error that a retry can overcome."""
        try:
            found = await store.get(bucket, key, id_of(version))
            wanted = content(value_of(found.version.etag))
            stop, data = min(len(wanted), stop or len(wanted)), b""
            async with aclosing(await found.open(min(start, stop), stop)) as reader:
                while (buffers := await reader.next()) is not None:
                    data += b"".join(buffers)
            parts = await found.parts()
        except CorruptError as error:
            raise ViolationError(f"{key!r} is lost: {error}") from error
        if data != wanted[start:stop] or (parts and sum(p.size for p in parts) != len(wanted)):
            raise ViolationError(f"{key!r}: wrong bytes or parts")

    async def versions(self, store, bucket, prefix=b""):
        page = await store.list_versions(
            bucket, prefix=prefix, delimiter=b"", start=VersionPosition(b""), limit=10_000
        )
        return [(one.key, one.version) for one in page.entries if not one.version.delete_marker]

    async def _one(self, store) -> None:
        rng, bucket = self.rng, await store.get_bucket("sim")
        kind = rng.choice(["put", "upload", "hide", "delete", "read", *["tier", "restore"] * 3])
        key, found = rng.choice(KEYS), await self.versions(store, bucket)
        self.log(kind, key)
        if kind in {"put", "upload"} or not found:
            parts = 0 if kind == "put" else rng.choice([2, 18])
            await self.write(store, bucket, key, parts, rng.choice([100, 20_000, 70_000]))
            return
        tiered = [pair for pair in found if pair[1].tiered is not None]
        key, version = rng.choice(found if kind == "tier" else tiered or found)
        match kind:
            case "hide":
                await store.delete(bucket, key)
            case "delete":
                await store.delete(bucket, key, version_id=id_of(version))
            case "read":
                await self.read(store, bucket, key, version, *sorted(rng.sample(range(70_000), 2)))
            case "restore":
                kind = (await self.restore(store, bucket, key, version))[0].name
            case "tier":
                with suppress(CorruptError):  # the copy that was read back
                    if not await self.transition(store, bucket, key, version, rng.choice(TIERS)):
                        return
        self.done.append(kind)

    async def inject_tier_faults(self) -> None:
        while True:
            await trio.sleep(self.rng.uniform(1, 6))
            fault = self.rng.choice(["is_down", "corrupts", "loses_answers"])
            self.log("tier", fault)
            setattr(self.tiers, fault, True)
            await trio.sleep(self.rng.choice([0.02, 0.5, 2]))
            setattr(self.tiers, fault, False)

    # -- final checks

    async def end_faults(self) -> None:
        self.tiers.is_down = self.tiers.corrupts = self.tiers.loses_answers = False
        await super().end_faults()

    async def _read_buckets(self):
        return [bucket async for bucket in self.store.iterate_buckets()]

    async def check(self) -> None:
        """Waits until the tasks are done. Every version must be readable, and nothing else be stored."""
        for _ in range(20):
            await trio.sleep(3)
            found = [
                (bucket, *pair)
                for bucket in await with_retries(self._read_buckets)
                for pair in await with_retries(partial(self.versions, self.store, bucket))
            ]
            problem = await with_retries(partial(self._find_leftovers, found))
            if not problem:
                break
        for bucket, key, version in found:
            await with_retries(partial(self.read, self.store, bucket, key, version))
        if problem:
            raise ViolationError(problem)

    async def _find_leftovers(self, found) -> str:
        copies, bodies = {FOREIGN}, set()
        for bucket, key, version in found:
            if version.tiered is None:
                parts = await (await self.store.get(bucket, key, id_of(version))).parts()
                bodies |= {part.data_id for part in parts}
            elif not version.is_cold or version.tiered.restore_days:
                return f"the restore of {key!r} has not ended"
            else:
                copies.add((version.tiered.tier, version.tiered.copy_id))
        for tier in TIERS:
            for queue in TaskQueue:
                if (await read_tasks(self.store.context.registers, tier, queue, limit=1))[0]:
                    return f"a task is left in {tier} {queue}"
        if self.tiers.partial or self.tiers.copies.keys() != copies:
            return f"left on a tier: {self.tiers.partial | (self.tiers.copies.keys() ^ copies)}"
        stored = {data_id for drive in self.drives() for data_id, _ in drive.disk.index.shards}
        return f"shards are left: {stored - bodies}" if stored - bodies else ""


def id_of(version) -> bytes:
    return version.version_id or NULL_VERSION


def _expiry(context, days: int) -> int:
    return context.runtime.wall_ms() + days * DAY_MS


@asynccontextmanager
async def tier_world(rng, trace, versioning=Versioning.ENABLED, *, spills=False, shape=SMALLEST):
    """Provides a world and its bucket, and checks the world afterwards. With `spills`, a record has two versions."""
    with ExitStack() as stack:
        if spills:
            stack.enter_context(replaced(spill, "MOST_VERSIONS", lambda _: 2))
            stack.enter_context(replaced(spill, "KEPT_VERSIONS", lambda _: 1))
        async with trio.open_nursery() as nursery:
            world = TierWorld(rng, nursery, trace.log, shape)
            await world.settle()
            nursery.start_soon(world.run_cleanup)
            create = partial(world.store.create_bucket, "sim", "root", b"", versioning)
            yield world, await with_retries(create)
            await world.end_faults()
            await world.check()
            nursery.cancel_scope.cancel()


async def scenario(rng, trace, *, step_count=12):
    """Runs clients under faults, sometimes deletes the bucket, and then checks the store."""
    versioning = rng.choice([Versioning.UNVERSIONED, Versioning.ENABLED, Versioning.ENABLED])
    spills, shape = rng.random() < 0.5, rng.choice(SHAPES)
    async with tier_world(rng, trace, versioning, spills=spills, shape=shape) as (world, bucket):
        async with trio.open_nursery() as faults:
            for fault in (
                world.chaos,
                world.inject_tier_faults,
                *[world.fill_drives] * rng.randrange(2),
            ):
                faults.start_soon(fault)
            async with trio.open_nursery() as clients:
                for _ in range(rng.randint(2, 4)):
                    clients.start_soon(world.client, step_count)
            faults.cancel_scope.cancel()
        await world.end_faults()
        await trio.sleep(5)  # requests of dead processes have ended
        await world.close_uploads()
        if rng.random() < 0.25:
            await with_retries(partial(_delete_bucket, world, bucket))
    return world


async def _delete_bucket(world, bucket) -> None:
    store = world.store
    with suppress(NotFoundError):
        bucket = await store.get_bucket(bucket.name)
        page = await store.list_versions(
            bucket, prefix=b"", delimiter=b"", start=VersionPosition(b""), limit=10_000
        )
        for entry in page.entries:
            await store.delete(bucket, entry.key, version_id=id_of(entry.version))
        await store.delete_bucket(bucket)

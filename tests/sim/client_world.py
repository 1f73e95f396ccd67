"""The base of the worlds whose clients write and upload on every node, under crashes and network partitions."""

import contextlib
from functools import partial
from random import Random

import trio

from cluster.base.errors import ClusterError, NotFoundError
from cluster.erasure.profile import Profile
from cluster.healing.settings import HealingSettings
from cluster.metadata.commit import RegisterSettings
from cluster.metadata.register_client import RegisterRef
from cluster.objects.model import BodySummary, PartChoice
from cluster.objects.read.source import object_source
from cluster.objects.settings import ObjectSettings
from cluster.register.age_rule import Limits
from cluster.register.eras import ANY_EPOCH
from cluster.register.keys import is_part, owner_row
from cluster.register.records import decode_parts
from tests.support.sim.checkers import ViolationError
from tests.support.sim.content import content, part_request, put_request
from tests.support.sim.scripted import Plan, ScriptedCluster
from tests.support.sim.shapes import CLUSTERS, Shape
from tests.support.sim.world import with_retries

KEYS = (b"a", b"b", b"c")
SIZES = (100, 20_000, 70_000, 150_000)
LIMITS = Limits(op_ttl_ms=2_000, max_put_ms=5_000, ceiling_lease_ms=1000)
SHAPES = (*CLUSTERS, Shape())


def make_plan(rng: Random, shape: Shape | None = None) -> Plan:
    """Returns the plan of a store of this shape, which by default has k + m drives on three nodes."""
    return Plan(
        profile=rng.choice([Profile(2, 1), Profile(2, 1), Profile(4, 2)]),
        shape=shape,
        limits=LIMITS,
        grace_ms=3_000,
        registers=RegisterSettings(
            round_seconds=1.0,
            lock_seconds=1.0,
            op_ttl_ms=LIMITS.op_ttl_ms,
            ring_kept=rng.choice([2, 8, 64]),
        ),
        objects=ObjectSettings(lag_seconds=0.2, stage_seconds=3.0),
        healing=HealingSettings(
            limits=LIMITS,
            purge_margin_ms=1_000,
            catch_up_seconds=1.0,
            cleanup_seconds=3.0,
            reference_seconds=1.0,
            reference_again_ms=1_000,
            reference_later_ms=2_000,
            reference_open_ms=3_000,
        ),
    )


class ClientWorld(ScriptedCluster):
    """A cluster with clients on every node."""

    def __init__(self, rng, nursery, log, shape=None) -> None:
        super().__init__(rng, nursery, make_plan(rng, shape), log)
        self._numbers = iter(range(1, 1_000_000))
        self.outcomes: list[str] = []

    # -- clients

    async def client(self, step_count: int) -> None:
        for _ in range(step_count):
            await trio.sleep(self.rng.choice([0, 0.1, 0.5, 1.5]))
            process = self.processes[self.rng.choice(self.nodes)]
            if not process.died.is_set():
                await self._until_dead(process, self._one)

    async def _until_dead(self, process, work) -> None:
        done = trio.Event()

        async def run():
            try:
                with trio.move_on_after(self.rng.choice([0.05, 20, 20, 20])):
                    await work(process.store)
                    self.outcomes.append("ok")
            except ClusterError as error:
                self.outcomes.append(type(error).__name__)
            done.set()

        async def watch():
            await process.died.wait()
            done.set()

        self.nursery.start_soon(run)
        self.nursery.start_soon(watch)
        await done.wait()

    async def _one(self, store) -> None:
        bucket = await store.get_bucket("sim")
        kind = self.rng.choice(["put", "put", "put", "delete", "upload", "upload", "copy"])
        key = self.rng.choice(KEYS)
        value = (next(self._numbers), self.rng.choice(SIZES))
        self.log(kind, key, value)
        match kind:
            case "put":
                await store.put(bucket, key, put_request(value, self.rng))
            case "delete":
                await store.delete(bucket, key)
            case "upload":
                await self._upload(store, bucket, key, value)
            case "copy":
                found = await store.get(bucket, self.rng.choice(KEYS))
                number, _, size = found.version.etag.partition("-")
                source = await object_source(found)
                request = put_request((int(number), int(size)), self.rng, source=source)
                try:
                    await store.put(bucket, key, request)
                finally:
                    await source.aclose()

    async def _upload(self, store, bucket, key, value) -> None:
        """Uploads parts, some twice, and then completes, aborts or abandons the upload."""
        rng, data = self.rng, content(value)
        upload = await store.create_upload(bucket, key, b"")
        count = rng.choice([1, 2, 3, 18])
        step = -(-len(data) // count)
        choices = []
        for number in range(1, count + 1):
            piece = data[(number - 1) * step : number * step]
            for body in [b"superseded"] * rng.choice([0, 0, 1]) + [piece]:
                part = await store.put_part(bucket, key, upload, number, part_request(body, rng))
            choices.append(PartChoice(number=number, etag=part.etag))
        end = rng.random()
        if end < 0.2:
            return
        if end < 0.4:
            await store.abort_upload(bucket, key, upload)
            return
        summary = BodySummary(etag=f"{value[0]}-{value[1]}", attributes=b"")
        await store.complete_upload(bucket, key, upload, choices, lambda _, __: summary)

    # -- faults and cleanup

    async def fill_drives(self) -> None:
        """Keeps a changing selection of the drives full."""
        while True:
            share = self.rng.choice([0, 0.2, 0.5])
            for drive in self.drives():
                drive.faults.full = self.rng.random() < share
            await trio.sleep(self.rng.uniform(1, 6))

    async def chaos(self) -> None:
        """Injects faults into one node at a time, because each node has m drives of every partition."""
        while True:
            await trio.sleep(self.rng.uniform(0.1, 2))
            node, long = self.rng.choice(self.nodes), self.rng.choice([0.05, 0.5, 2, 8])
            match self.rng.choice(["crash", "crash", "isolate", "power"]):
                case "crash":
                    self.crash(node)
                    await trio.sleep(long)
                    self.start(node)
                case "isolate":
                    self.cut_off(node)
                    await trio.sleep(long)
                    self.network.heal()
                case _:
                    self.log("power of one drive")
                    self.rng.choice(self.drives_on(node)).crash()

    async def end_faults(self) -> None:
        self.network.heal()
        for node in self.nodes:
            if self.processes[node].died.is_set():
                self.start(node)
        for drive in self.drives():
            drive.faults.full = False
        await self.settle()

    async def close_uploads(self, keys=KEYS) -> None:
        """Aborts all open uploads, because their data is not collected until they are closed."""
        store = self.processes[self.nodes[0]].store
        bucket = await with_retries(lambda: store.get_bucket("sim"))
        for key in keys:
            listing = partial(store.list_uploads, bucket, prefix=key, start=key, limit=1000)
            for found in (await with_retries(listing))[0]:
                with contextlib.suppress(NotFoundError):
                    abort = partial(store.abort_upload, bucket, key, found.upload.upload_id)
                    await with_retries(abort)

    async def last_writes(self) -> None:
        """Overwrites or deletes old bodies, which only hints can then identify as garbage."""
        store = self.processes[self.nodes[1]].store
        bucket = await with_retries(lambda: store.get_bucket("sim"))
        for key in KEYS:
            value = next(self._numbers), self.rng.choice(SIZES)
            match self.rng.choice(["put", "delete", "nothing"]):
                case "put":
                    await with_retries(partial(self._put, store, bucket, key, value))
                case "delete":
                    await with_retries(partial(store.delete, bucket, key))

    async def _put(self, store, bucket, key, value):
        return await store.put(bucket, key, put_request(value, self.rng))

    # -- final checks

    async def _read(self, store, bucket, key) -> None:
        try:
            found = await store.get(bucket, key)
        except NotFoundError:
            return
        number, _, size = found.version.etag.partition("-")
        reader = await found.open(0, found.version.size)
        data = b""
        while (buffers := await reader.next()) is not None:
            data += b"".join(buffers)
        await reader.aclose()
        if data != content((int(number), int(size))):
            raise ViolationError(f"{key!r}: wrong bytes")

    async def _parts_of(self, process, home: RegisterRef) -> dict:
        """Returns the bodies of a key's versions and open uploads, by data id."""
        registers = process.core.registers
        state = (await with_retries(lambda: registers.read(home))).state
        parts = [part for version in state.versions for part in version.parts]
        for version in state.versions:
            if version.body is not None and version.body.count:
                data = await registers.read_body(home, version.body)
                parts += decode_parts(data)
        still_open = {upload.upload_id for upload in state.uploads}
        rows = {
            row
            for drive in self.bare[0]
            for row in drive.disk.index.rows
            if is_part(row) and owner_row(row) == home.row and row[17:33] in still_open
        }
        for row in sorted(rows):
            ref = RegisterRef(row, ANY_EPOCH)
            part_state = (await with_retries(partial(registers.read, ref))).state
            parts += [part for version in part_state.versions for part in version.parts]
        return {part.data_id: part for part in parts}

"""Simulates remote bodies, which are stored in another erasure set than their registers.

Two sets on three nodes undergo crashes and network partitions. No data may be lost or leaked.
"""

import contextlib
from functools import partial
from random import Random

import trio

from cluster.base.errors import ClusterError, NotFoundError
from cluster.engine.index.rows import CheckKind
from cluster.erasure.profile import Profile
from cluster.healing.settings import HealingSettings
from cluster.metadata.commit import RegisterSettings
from cluster.metadata.register_client import RegisterRef
from cluster.objects.model import BodySummary, PartChoice
from cluster.objects.read.source import object_source
from cluster.objects.settings import ObjectSettings
from cluster.register.age_rule import Limits
from cluster.register.keys import is_part, owner_row
from cluster.register.records import decode_parts
from tests.support.sim.checkers import ViolationError
from tests.support.sim.content import content, part_request, put_request
from tests.support.sim.scripted import Plan, ScriptedCluster
from tests.support.sim.shapes import CLUSTERS, Shape
from tests.support.sim.world import with_retries
from tests.support.version_1 import bodies_leave_weak_sets

KEYS = (b"a", b"b", b"c")
SIZES = (100, 20_000, 70_000, 150_000)
LIMITS = Limits(op_ttl_ms=2_000, max_put_ms=5_000, ceiling_lease_ms=1000)
SHAPES = (*CLUSTERS, None)  # for the worlds that are built on this one; see make_plan
ANY_EPOCH = 1 << 62


def make_plan(rng: Random, shape: Shape | None = None) -> Plan:
    """Returns the plan of a store of this shape, or else of a store of version 1.0 with two sets."""
    return Plan(
        profile=rng.choice([Profile(2, 1), Profile(2, 1), Profile(4, 2)]),
        shape=shape,
        sets=1 if shape else 2,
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


class AwayWorld(ScriptedCluster):
    """A cluster with clients on every node, in which the home set of most keys is usually full."""

    def __init__(self, rng, nursery, log, shape=None) -> None:
        super().__init__(rng, nursery, make_plan(rng, shape), log)
        self._numbers = iter(range(1, 1_000_000))
        self.outcomes: list[str] = []
        self.away = 0  # the number of remote bodies that were stored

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
                self._note(await store.put(bucket, key, put_request(value, self.rng)))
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
                    self._note(await store.put(bucket, key, request))
                finally:
                    await source.aclose()

    def _note(self, version) -> None:
        self.away += any(part.set_id != 0 for part in version.parts)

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
        self._note(await store.complete_upload(bucket, key, upload, choices, lambda _, __: summary))

    # -- faults and cleanup

    async def vary_free_space(self) -> None:
        """Keeps the registers' set full most of the time, so that new bodies go to either set."""
        while True:
            for set_id, drives in enumerate(self.bare):
                is_full = set_id == 0 and self.rng.random() < 0.8
                for drive in drives:
                    drive.faults.full = is_full
            await trio.sleep(self.rng.uniform(1, 6))

    async def fill_drives(self) -> None:
        """Keeps a changing selection of the drives full."""
        while True:
            share = self.rng.choice([0, 0.2, 0.5])
            for drive in self.drives():
                drive.faults.full = self.rng.random() < share
            await trio.sleep(self.rng.uniform(1, 6))

    async def chaos(self) -> None:
        """Injects faults into one node at a time, because each node has m drives of every set."""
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

    async def close_uploads(self) -> None:
        """Aborts all open uploads, because their data is not collected until they are closed."""
        store = self.processes[self.nodes[0]].store
        bucket = await with_retries(lambda: store.get_bucket("sim"))
        for key in KEYS:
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

    async def check(self) -> None:
        process = self.processes[self.nodes[0]]
        bucket = await with_retries(lambda: process.store.get_bucket("sim"))
        referred = {}
        for key in KEYS:
            await with_retries(partial(self._read, process.store, bucket, key))
            home = process.store.context.key_ref(bucket, key)
            referred |= await self._parts_of(process, home)
        self._check_shards(referred)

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
        """Returns the bodies of a key's versions and open uploads, each with the key's home set."""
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
            for drive in self.bare[home.set_id]
            for row in drive.disk.index.rows
            if is_part(row) and owner_row(row) == home.row and row[17:33] in still_open
        }
        for row in sorted(rows):
            ref = RegisterRef(row, home.set_id, ANY_EPOCH)
            part_state = (await with_retries(partial(registers.read, ref))).state
            parts += [part for version in part_state.versions for part in version.parts]
        return {(part.set_id, part.data_id): (part, home.set_id) for part in parts}

    def _check_shards(self, referred: dict) -> None:
        for (set_id, data_id), (part, home) in referred.items():
            if home == set_id:
                continue
            held = [p for p, d in enumerate(self.bare[set_id]) if d.disk.holds(data_id, p)]
            if len(held) < part.k:
                raise ViolationError(f"{data_id.hex()}: {len(held)} of {part.k} shards are left")
            for position, drive in enumerate(self.bare[set_id]):
                is_queued = (data_id, position) in drive.disk.index.heal
                if position not in held and not is_queued:
                    raise ViolationError(
                        f"{data_id.hex()}: no repair is queued for the shard at {position}"
                    )
        for set_id, drives in enumerate(self.bare):
            for drive in drives:
                index = drive.disk.index
                for data_id, _ in index.shards:
                    is_away = (CheckKind.OWN, data_id) in index.checks
                    if is_away and (set_id, data_id) not in referred:
                        raise ViolationError(f"{data_id.hex()} is left in set {set_id}")
                    if not is_away and (set_id, data_id) in referred:
                        _, home = referred[set_id, data_id]
                        if home != set_id:
                            raise ViolationError(
                                f"{data_id.hex()} does not name the set of its register"
                            )


async def scenario(rng, trace, *, step_count=8):
    """Runs clients under faults, waits for garbage collection, and checks the store."""
    async with trio.open_nursery() as nursery:
        world = AwayWorld(rng, nursery, trace.log)
        await world.settle()
        nursery.start_soon(world.run_cleanup)
        await with_retries(
            lambda: world.processes[world.nodes[0]].store.create_bucket("sim", "root", b"")
        )
        with bodies_leave_weak_sets(), trio.CancelScope() as faults:
            async with trio.open_nursery() as clients:

                async def run_clients():
                    async with trio.open_nursery() as inner:
                        for _ in range(rng.randint(2, 4)):
                            inner.start_soon(world.client, step_count)
                    faults.cancel()

                clients.start_soon(run_clients)
                clients.start_soon(world.chaos)
                clients.start_soon(world.vary_free_space)
        await world.end_faults()
        await world.close_uploads()
        await trio.sleep(9)
        await world.last_writes()
        await trio.sleep(25)  # covers the age rule, several passes and the grace period
        await world.check()
        nursery.cancel_scope.cancel()
    return world

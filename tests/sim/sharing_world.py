"""Checks that deduplication loses and leaks no data under the faults of client_world.py."""

import contextlib
from functools import partial

import trio
from msgspec.structs import replace

from cluster.base.errors import (
    ClusterError,
    NotFoundError,
    NotShareableError,
    SupersededError,
    UnavailableError,
)
from cluster.objects.model import Absent, BodySummary, PartChoice
from cluster.objects.sharing.spaces import set_dedup
from cluster.register.records import decode_state
from cluster.register.shared import SpacePart, decode_body_status, is_shared, referrer_row
from tests.sim.client_world import KEYS, SHAPES, ClientWorld
from tests.support.sim.checkers import ViolationError
from tests.support.sim.content import content, part_request, put_request, value_of
from tests.support.sim.world import with_retries

VALUES = ((1, 20_000), (2, 20_000), (3, 150_000))
KINDS = (
    "put",
    "put",
    "create",
    "delete",
    "delete",
    "delete",
    "get",
    "copy",
    "copy",
    "upload",
    "drop",
)


async def create_sharing_bucket(store, name, owner="root"):
    await store.create_bucket(name, owner, b"")
    await set_dedup(store.context, name, is_on=True)
    return await store.get_bucket(name)


def copy_request(part, etag, rng):
    """Returns a request that shares the body of a part."""
    return replace(
        part_request(b"", rng),
        same_as=part,
        summarize=lambda _: BodySummary(etag=etag, attributes=b""),
    )


async def read_and_verify(store, bucket, key):
    """Returns the value of a key, or None. A version that exists must have its shared bodies."""
    try:
        found = await store.get(bucket, key)
        reader = await found.open(0, found.version.size)
    except NotFoundError:
        return None
    except UnavailableError as error:
        if "is gone" in str(error) and not isinstance(error, SupersededError):
            raise ViolationError(f"I26: {key!r} has lost its body") from error
        raise
    data = b""
    async with contextlib.aclosing(reader):
        while (buffers := await reader.next()) is not None:
            data += b"".join(buffers)
    if data != content(value := value_of(found.version.etag)):
        raise ViolationError(f"{key!r}: wrong bytes")
    return value


def live_rows(world):
    """Returns the newest live version of each deduplication register on the drives."""
    newest = {}
    for drives in world.bare:
        for drive in drives:
            for row, head in drive.disk.index.rows.items():
                if is_shared(row) and (row not in newest or head.ballot > newest[row].ballot):
                    newest[row] = head
    versions = {row: decode_state(head.state).live for row, head in newest.items()}
    return {row: version for row, version in versions.items() if version is not None}


def check_space(world, references):
    """Checks that exactly the referrers and shared bodies of these references exist."""
    rows = live_rows(world)
    bodies = {part.shared.row for part in references}
    wanted = bodies | {referrer_row(part.shared.row, part.data_id) for part in references}
    for row in wanted:
        if row not in rows or (
            row in bodies and decode_body_status(rows[row].attributes).is_closed
        ):
            raise ViolationError(f"I26: a reference has lost {row!r}")
    if left := [row for row in rows.keys() - wanted if not SpacePart.INDEX.has(row)]:
        raise ViolationError(f"rows are left in the space: {left}")
    return [rows[row].parts[0] for row in bodies]


class SharingWorld(ClientWorld):
    """The bucket "sim" stays. The bucket "brief" is created and deleted, with uploads that are still open."""

    copies = 0

    async def _one(self, store) -> None:
        rng = self.rng
        kind, key, value = rng.choice(KINDS), rng.choice(KEYS), rng.choice(VALUES)
        self.log(kind, key, value)
        bucket = await store.get_bucket("sim")
        match kind:
            case "put":
                await store.put(bucket, key, put_request(value, rng))
            case "create":
                await store.put(bucket, key, put_request(value, rng, expect=(Absent(),)))
            case "delete":
                await store.delete(bucket, key)
            case "get":
                await read_and_verify(store, bucket, key)
            case "copy":
                await self._copy(store, bucket, key)
            case "upload":
                await self._upload(store, bucket, key, value)
            case "drop":
                await self._use_brief_bucket(store, key, value)

    async def _copy(self, store, bucket, key) -> None:
        found = await store.get(bucket, self.rng.choice(KEYS))
        parts, etag = await found.parts(), found.version.etag
        await trio.sleep(self.rng.choice([0, 0, 3]))  # the source may be released meanwhile
        with contextlib.suppress(NotShareableError):
            if found.version.upload_id is None:
                await store.put(bucket, key, copy_request(parts[0], etag, self.rng))
            else:
                upload = await store.create_upload(bucket, key, b"")
                for part in parts:
                    request = copy_request(part, part.etag, self.rng)
                    await store.put_part(bucket, key, upload, part.number, request)
                choices = [PartChoice(number=part.number, etag=part.etag) for part in parts]
                summary = BodySummary(etag=etag, attributes=b"")
                await store.complete_upload(bucket, key, upload, choices, lambda *_: summary)
            self.copies += 1

    async def _use_brief_bucket(self, store, key, value) -> None:
        with contextlib.suppress(ClusterError):
            await create_sharing_bucket(store, "brief")
        bucket = await store.get_bucket("brief")
        upload = await store.create_upload(bucket, key, b"")
        await store.put_part(bucket, key, upload, 1, part_request(content(value), self.rng))
        await store.delete_bucket(bucket)

    async def drop_brief_bucket(self) -> None:
        store = self.processes[self.nodes[0]].store

        async def drop():
            await store.delete_bucket(await store.get_bucket("brief"))

        with contextlib.suppress(NotFoundError):
            await with_retries(drop)

    async def _put(self, store, bucket, key, _value):
        return await store.put(bucket, key, put_request(self.rng.choice(VALUES), self.rng))

    async def check(self) -> None:
        process = self.processes[self.nodes[0]]
        bucket = await with_retries(lambda: process.store.get_bucket("sim"))
        references = []
        for key in KEYS:
            await with_retries(partial(read_and_verify, process.store, bucket, key))
            found = await self._parts_of(process, process.store.context.key_ref(bucket, key))
            references += found.values()
        stored = check_space(self, references)
        for part in stored:
            held = [
                position
                for position in range(part.k + part.m)
                if any(drive.disk.holds(part.data_id, position) for drive in self.bare[0])
            ]
            if len(held) <= part.k:
                raise ViolationError(f"{part.data_id.hex()}: {len(held)} shards are left")


async def scenario(rng, trace, *, step_count=10):
    """Runs clients under faults, waits for garbage collection, and checks the store."""
    async with trio.open_nursery() as nursery:
        world = SharingWorld(rng, nursery, trace.log, rng.choice(SHAPES))
        await world.settle()
        nursery.start_soon(world.run_cleanup)
        await create_sharing_bucket(world.processes[world.nodes[0]].store, "sim")
        async with trio.open_nursery() as faults:
            faults.start_soon(world.chaos)
            if rng.random() < 0.5:
                faults.start_soon(world.fill_drives)
            async with trio.open_nursery() as clients:
                for _ in range(rng.randint(2, 4)):
                    clients.start_soon(world.client, step_count)
            faults.cancel_scope.cancel()
        await world.end_faults()
        await world.close_uploads()
        await world.drop_brief_bucket()
        await trio.sleep(9)
        await world.last_writes()
        await trio.sleep(25)  # covers the age rule for references, and several passes
        await world.check()
        nursery.cancel_scope.cancel()
    return world

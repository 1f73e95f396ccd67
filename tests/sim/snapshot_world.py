"""Checks that snapshots show one moment, never change, and give their space back (I44).

`model_scenario` compares them with the recorded state of a random history. `scenario` takes them beside concurrent
clients, under the faults of client_world.py.
"""

import contextlib
from functools import partial
from itertools import count

import trio
import trio.lowlevel
from msgspec.structs import replace

from cluster.base.errors import NotFoundError, ReplicaDeletedError
from cluster.engine.index.rows import unpack_bodies
from cluster.objects.model import (
    NULL_VERSION,
    BodySummary,
    Imported,
    Snapshot,
    Versioning,
    VersionPosition,
)
from cluster.objects.sharing.spaces import set_dedup
from cluster.objects.snapshot_names import readable_name
from cluster.objects.snapshots.taking import free_space, remove_snapshots, take_snapshot
from cluster.register.keys import holds_versions, is_alias
from cluster.register.records import decode_state, named_parts
from tests.sim.client_world import KEYS, SHAPES, ClientWorld
from tests.support.sim.checkers import ViolationError
from tests.support.sim.content import content, put_request, tag_of, value_of
from tests.support.sim.world import with_retries

MODEL_KEYS = (b"a", b"d/b", b"d/c")
SIZES = (0, 100, 100, 20_000)


async def list_all(store, bucket, limit=1000, delimiter=b""):
    """Returns all that a listing of versions shows, read in pages of `limit` entries."""
    entries = []
    position = VersionPosition(b"")
    while position is not None:
        page = await store.list_versions(
            bucket, prefix=b"", delimiter=delimiter, start=position, limit=limit
        )
        entries += page.entries
        position = page.resume
    return [(entry.key, describe(entry.version), entry.is_latest) for entry in entries]


async def list_current(store, bucket, limit, delimiter):
    entries = []
    start = b""
    while start is not None:
        page = await store.list(bucket, prefix=b"", delimiter=delimiter, start=start, limit=limit)
        entries += page.entries
        start = page.resume
    return [
        (entry.key, describe(entry.versions[0]) if entry.versions else None) for entry in entries
    ]


def describe(version):
    if version is None:
        return None
    return (
        version.version_id,
        version.delete_marker,
        version.etag,
        version.attributes,
        version.mtime_ms,
    )


async def record_state(store, bucket, limit=1000):
    return [
        await list_all(store, bucket, limit),
        await list_all(store, bucket, limit, b"/"),
        await list_current(store, bucket, limit, b""),
        await list_current(store, bucket, limit, b"/"),
    ]


async def verify_data(store, bucket, entries):
    """Reads each listed object by its id, and the current ones also without."""
    for key, described, is_latest in entries:
        version_id, is_marker, etag, *_ = described
        if is_marker:
            continue
        named = version_id or NULL_VERSION
        if len(named) > 16:  # a client knows only the foreign id
            named = bytes(16) + named[16:]
        for wanted in [named, None] if is_latest else [named]:
            found = await store.get(bucket, key, wanted)
            data = b""
            async with contextlib.aclosing(await found.open(0, found.version.size)) as reader:
                while (buffers := await reader.next()) is not None:
                    data += b"".join(buffers)
            if describe(found.version) != described or data != content(value_of(etag)):
                raise ViolationError(f"I44: {key!r} reads differently than it is listed")


async def _pause(_begun):
    await trio.lowlevel.checkpoint()


class SnapshotWorld(ClientWorld):
    def __init__(self, *arguments) -> None:
        super().__init__(*arguments)
        self.recorded = {}  # the state of each snapshot, by the name under which it is read
        self._snapshot_numbers = count()

    def any_store(self):
        alive = [process for process in self.processes.values() if not process.died.is_set()]
        return self.rng.choice(alive).store

    async def take(self, store):
        wanted = Snapshot(0, f"s{next(self._snapshot_numbers)}", 0)
        bucket = await store.get_bucket("sim")
        return readable_name(*await take_snapshot(store.context, bucket, wanted, may_rename=False))

    async def remove(self, store, name):
        self.recorded.pop(name, None)
        view = (await store.get_bucket(name)).view
        await remove_snapshots(store.context, await store.get_bucket("sim"), [view.snapshot])

    async def prune(self, store):
        await free_space(store.context, await store.get_bucket("sim"), _pause)

    async def compare(self, store, name):
        """Checks a snapshot against its recorded state, or records that."""
        snapshot = await store.get_bucket(name)
        shown = await record_state(store, snapshot, self.rng.choice([2, 7, 1000]))
        expected = self.recorded.setdefault(name, shown)
        if shown != expected:
            different = set(shown[0]) ^ set(expected[0])
            raise ViolationError(f"I44: the snapshot {name} has changed: {different}")
        await verify_data(store, snapshot, self.rng.sample(shown[0], min(8, len(shown[0]))))

    async def change(self, store, key):
        """Makes one random change of a key."""
        rng = self.rng
        bucket = await store.get_bucket("sim")
        value = (next(self._numbers), rng.choice(SIZES))
        kind = rng.choice(["put"] * 4 + ["delete", "erase", "erase", "tag", "upload", "import"])
        self.log(kind, key, value)
        versions = await store.versions_of(bucket, key, None, 100)
        old = rng.choice(versions) if versions else None
        match kind:
            case "put":
                await store.put(bucket, key, put_request(value, rng))
            case "delete":
                await store.delete(bucket, key)
            case "upload":
                await self._upload(store, bucket, key, (value[0], 20_000))
            case "erase" if old is not None:
                await store.delete(bucket, key, version_id=old.version_id or NULL_VERSION)
            case "tag" if old is not None and not old.delete_marker:
                tags = b"%d" % value[0]
                await store.change_attributes(
                    bucket, key, old.version_id or NULL_VERSION, lambda _: tags
                )
            case "import" if old is not None and bucket.names_versions:
                order = old.order[:8] + rng.randbytes(8)
                imported = Imported(1, order, foreign_id=rng.choice([b"", rng.randbytes(16)]))
                summary = BodySummary(etag=tag_of(value), attributes=b"", imported=imported)
                request = replace(put_request(value, rng), summarize=lambda _: summary)
                with contextlib.suppress(ReplicaDeletedError):
                    await store.put(bucket, key, request)

    async def erase_all(self, store, key, *, is_oldest_first):
        bucket = await store.get_bucket("sim")
        versions = await store.versions_of(bucket, key, None, 1000)
        for version in reversed(versions) if is_oldest_first else versions:
            await store.delete(bucket, key, version_id=version.version_id or NULL_VERSION)

    async def remove_all(self):
        store = self.any_store()

        async def remove():
            bucket = await store.get_bucket("sim")
            if bucket.snapshots is not None:
                await remove_snapshots(store.context, bucket, bucket.snapshots.taken)

        await with_retries(remove)
        await with_retries(partial(self.prune, store))

    def check_space(self, *, may_leak):
        """Checks that no register holds anything for snapshots, and no drive a shard that none refers to."""
        newest = {}
        for drive in self.drives():
            for row, head in drive.disk.index.rows.items():
                if row not in newest or head.ballot > newest[row][0].ballot:
                    newest[row] = head, drive.disk.index
        referred = set()
        aliases = 0
        foreign = 0
        for row, (head, index) in newest.items():
            state = decode_state(head.state)
            if holds_versions(row) and state.serves_snapshots:
                raise ViolationError(f"{row!r} still holds something for snapshots")
            aliases += is_alias(row) and not state.is_tombstone
            foreign += sum(bool(version.foreign_id) for version in state.versions)
            rowids = unpack_bodies(head.bodies)
            parts = named_parts(state, lambda body: index.body(rowids[body]))  # noqa: B023
            referred |= {part.data_id for part in parts}
        stored = {data_id for drive in self.drives() for data_id, _ in drive.disk.index.shards}
        if not may_leak and (stored - referred or aliases > foreign):
            raise ViolationError(
                f"{len(stored - referred)} bodies or some of {aliases} aliases are left"
            )


async def model_scenario(rng, trace, *, step_count=60):
    """Runs one random history through all states of versioning, with bursts that fill spill registers."""
    async with trio.open_nursery() as nursery:
        world = SnapshotWorld(rng, nursery, trace.log, rng.choice(SHAPES))
        await world.settle()
        nursery.start_soon(world.run_cleanup)
        store = world.any_store()
        await store.create_bucket("sim", "root", b"")
        if rng.random() < 0.2:
            await set_dedup(store.context, "sim", is_on=True)
        for _ in range(step_count):
            await _take_step(world, rng)
        await world.close_uploads(MODEL_KEYS)
        await trio.sleep(10)  # whatever has become garbage is gone by now
        for name in world.recorded:
            await world.compare(store, name)
            await verify_data(store, await store.get_bucket(name), world.recorded[name][0])
        await world.remove_all()
        await trio.sleep(40)
        world.check_space(may_leak=False)
        bucket = await store.get_bucket("sim")
        await verify_data(store, bucket, await list_all(store, bucket))
        if (await store.usage([bucket]))[0].kept_bytes:
            raise ViolationError("the usage still counts kept versions")
        nursery.cancel_scope.cancel()


async def _take_step(world, rng):
    store = world.any_store()
    key = rng.choice(MODEL_KEYS)
    step = rng.choice(
        ["change"] * 6 + ["take"] * 3 + ["burst", "series", "erase", "remove", "mode"]
    )
    match step:
        case "change":
            await world.change(store, key)
        case "take":
            await _take_recorded(world, store)
        case "burst":
            for _ in range(rng.choice([10, 40])):
                await world.change(store, key)
        case "series":
            for _ in range(rng.choice([2, 10])):
                await world.change(store, key)
                await _take_recorded(world, store)
        case "erase":
            await world.erase_all(store, key, is_oldest_first=rng.random() < 0.5)
        case "remove" if world.recorded:
            for name in rng.sample(sorted(world.recorded), rng.randint(1, len(world.recorded))):
                await world.remove(store, name)
            await world.prune(store)
        case "mode":
            mode = rng.choice([Versioning.ENABLED] * 2 + [Versioning.SUSPENDED])
            await store.set_versioning(await store.get_bucket("sim"), mode)
    if world.recorded and rng.random() < 0.3:
        await world.compare(world.any_store(), rng.choice(sorted(world.recorded)))


async def _take_recorded(world, store):
    state = await record_state(store, await store.get_bucket("sim"))
    world.recorded[await world.take(store)] = state


class BusyWorld(SnapshotWorld):
    """Beside random changes, a writer stores 1, 2, 3 and so on under keys of their own, through any node."""

    def __init__(self, *arguments) -> None:
        super().__init__(*arguments)
        self.begun = 0
        self.acknowledged = []

    async def _one(self, store) -> None:
        with contextlib.suppress(NotFoundError):
            await self.change(store, self.rng.choice(KEYS))

    async def count_up(self) -> None:
        async def write(store):
            self.begun += 1
            number = self.begun
            bucket = store.cached_bucket("sim") or await store.get_bucket("sim")
            await store.put(bucket, b"n/%04d" % number, put_request((number, 100), self.rng))
            self.acknowledged.append(number)

        while self.begun < 120:
            await trio.sleep(self.rng.choice([0, 0, 0.02, 0.5]))
            await self._on_any_node(write)

    async def administer(self, step_count) -> None:
        for _ in range(step_count):
            await trio.sleep(self.rng.choice([0, 0.1, 1]))
            step = self.rng.choice(
                [self._take_checked] * 2 + [self._compare_any] * 3 + [self._remove_any]
            )
            await self._on_any_node(step)

    async def _on_any_node(self, work) -> None:
        process = self.processes[self.rng.choice(self.nodes)]
        if not process.died.is_set():
            await self._until_dead(process, work)

    async def _take_checked(self, store) -> None:
        before = set(self.acknowledged)
        name = await self.take(store)
        last_begun = self.begun
        await self.compare(store, name)
        shown = {int(key[2:]) for key, *_ in self.recorded[name][0] if key.startswith(b"n/")}
        newest = max(shown, default=0)
        needed = before | {number for number in self.acknowledged if number < newest}
        if newest > last_begun or not needed <= shown:
            raise ViolationError(
                f"I44: {name} has a gap, or a later write: {sorted(needed - shown)}, {newest}"
            )

    async def _compare_any(self, store) -> None:
        if self.recorded:
            await self.compare(store, self.rng.choice(sorted(self.recorded)))

    async def _remove_any(self, store) -> None:
        if len(self.recorded) > 2:
            await self.remove(store, self.rng.choice(sorted(self.recorded)))
            await self.prune(store)


async def scenario(rng, trace, *, step_count=20):
    """Takes, reads and removes snapshots beside clients and faults."""
    async with trio.open_nursery() as nursery:
        world = BusyWorld(rng, nursery, trace.log, rng.choice(SHAPES))
        await world.settle()
        nursery.start_soon(world.run_cleanup)
        mode = rng.choice([Versioning.UNVERSIONED, Versioning.ENABLED])
        await world.any_store().create_bucket("sim", "root", b"", mode)
        async with trio.open_nursery() as faults:
            faults.start_soon(world.chaos)
            async with trio.open_nursery() as clients:
                clients.start_soon(world.count_up)
                clients.start_soon(world.administer, 2 * step_count)
                for _ in range(rng.randint(2, 3)):
                    clients.start_soon(world.client, step_count)
            faults.cancel_scope.cancel()
        await world.end_faults()
        await trio.sleep(25)  # for the writes that have timed out, and for garbage collection
        store = world.any_store()
        for name, state in world.recorded.items():
            await with_retries(partial(world.compare, store, name))
            await verify_data(store, await store.get_bucket(name), state[0])
        await world.remove_all()
        await trio.sleep(5)
        world.check_space(may_leak=True)  # what a drive has missed is collected a day later
        nursery.cancel_scope.cancel()
    return world

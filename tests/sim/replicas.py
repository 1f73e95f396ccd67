"""Two stores that send each other versions in any order and repeatedly, under faults and with clocks years apart (I28).

Clients write, tag and delete on both sides meanwhile. In most seeds the records are so short that versions arrive in
the range of spill registers. `python -m tests.sim.replay SEED replicas` replays one seed.
"""

from collections import defaultdict
from contextlib import nullcontext, suppress
from functools import partial
from itertools import count

import trio
from msgspec.structs import replace

from cluster.base.errors import (
    ClusterError,
    DeleteMarkerError,
    NotFoundError,
    ReplicaDeletedError,
    UnavailableError,
)
from cluster.objects.model import (
    BodySummary,
    Imported,
    PartChoice,
    Versioning,
    VersionPosition,
    version_of_text,
    version_text,
)
from cluster.register.spill import SpillMutation
from s3.objects.merging import date_changes, merge_changes
from s3.objects.metadata import decode, encode
from tests.sim.versions import VersionedNode, short_records
from tests.support.objects.local_store import read_range
from tests.support.sim.checkers import ViolationError
from tests.support.sim.content import content, part_request, put_request, tag_of, value_of
from tests.support.sim.world import with_retries

KEY = b"key"
SIZES = (0, 100, 100, 5000)
YEAR_HOURS = 24 * 365


class Side:
    """One of the two stores, and what its clients know about the key. Versions are named by their order keys."""

    def __init__(self, rng, nursery, trace, name):
        self.rng, self.trace, self.name = rng, trace, name
        self.world = VersionedNode(rng, nursery, trace)
        self.world.calendar.advance_wall_clock(rng.choice([0, 0, 0.001, 10 * YEAR_HOURS]))
        self.stores = [self.world.coordinator(nursery) for _ in range(2)]
        self.is_calm = False
        for store in self.stores:
            registers = store.context.registers
            registers.commit = partial(self._commit_or_die, registers.commit)
        self.stored = set()  # seen here at some time
        self.doomed = set()  # a client has tried to delete them
        self.deleted = set()  # replicas whose deletion was acknowledged

    async def _commit_or_die(self, commit, ref, mutation, **options):
        if isinstance(mutation, SpillMutation) and not self.is_calm and self.rng.random() < 0.1:
            raise UnavailableError("the coordinator has died in the middle of a move")
        return await commit(ref, mutation, **options)

    @property
    def store(self):
        return self.rng.choice(self.stores)

    async def begin(self, value):
        """Creates the bucket, in half of the seeds with a null version."""
        bucket = await with_retries(partial(self.store.create_bucket, "sim", "root", b""))
        if self.rng.random() < 0.5:
            await with_retries(lambda: self.store.put(bucket, KEY, put_request(value, self.rng)))
        self.bucket = await with_retries(
            partial(self.store.set_versioning, bucket, Versioning.ENABLED)
        )

    async def add(self, value, attributes=b"", imported=None):
        """Stores a value by a PUT or an upload, or a delete marker if it is None."""
        store, bucket, rng = self.store, self.bucket, self.rng
        if value is None:
            return await store.delete(bucket, KEY, imported=imported)
        summary = BodySummary(etag=tag_of(value), attributes=attributes, imported=imported)
        if rng.random() < 0.7:
            request = replace(put_request(value, rng), summarize=lambda _: summary)
            return await store.put(bucket, KEY, request)
        upload = await store.create_upload(bucket, KEY, b"")
        part = await store.put_part(bucket, KEY, upload, 1, part_request(content(value), rng))
        choices = [PartChoice(number=1, etag=part.etag)]
        return await store.complete_upload(bucket, KEY, upload, choices, lambda *_: summary)

    async def write(self, value):
        before = max(self.stored, default=b"")
        migrated = Imported(0, foreign_id=self.rng.randbytes(16), is_appended=True)
        made = await self.add(value, imported=self.rng.choice([None, None, migrated]))
        if made.order <= before:
            raise ViolationError(f"{self.name}: a local write is not the newest version")
        self.stored.add(made.order)

    async def remove(self):
        if versions := await self.versions():
            version = self.rng.choice([versions[0], *versions])
            self.doomed.add(version.order)
            await self.store.delete(self.bucket, KEY, version_id=id_of(version))
            if version.is_replica and version.version_id:
                self.deleted.add(version.order)

    async def tag(self, text):
        if objects := [v for v in await self.versions() if not v.delete_marker]:
            store = self.store

            def change(attributes):
                old, now = decode(attributes), store.context.runtime.wall_ms() / 1000
                return encode(date_changes(old, replace(old, tags={"n": text}), now))

            await store.change_attributes(self.bucket, KEY, id_of(self.rng.choice(objects)), change)

    async def receive(self, version):
        """Stores a version of the other side, and merges its tags."""
        value = None if version.delete_marker else value_of(version.etag)
        imported = Imported(
            version.mtime_ms,
            version.order,
            not version.version_id,
            True,
            foreign_id=version.foreign_id,
        )
        with suppress(ReplicaDeletedError):
            made = await self.add(value, version.attributes, imported)
            if (made.order, made.etag) != (version.order, version.etag):
                raise ViolationError(f"{self.name}: {version} was answered with {made}")
            self.stored.add(made.order)
        with suppress(NotFoundError):
            await self.store.merge_attributes(
                self.bucket,
                KEY,
                version.order,
                lambda own: encode(
                    merge_changes(decode(own.attributes), decode(version.attributes), 0)
                ),
            )

    async def versions(self):
        """Lists the versions over pages of any size, and checks them against what was known before."""
        stored, deleted = set(self.stored), set(self.deleted)
        start, versions, limit = VersionPosition(KEY), [], self.rng.choice([2, 1000, 1000])
        while start is not None:
            page = await self.store.list_versions(
                self.bucket, prefix=b"", delimiter=b"", start=start, limit=limit
            )
            if page.entries and not versions and not page.entries[0].is_latest:
                raise ViolationError(f"{self.name}: the first version is not the current one")
            versions += [entry.version for entry in page.entries]
            start = page.resume
        orders = [version.order for version in versions]
        if orders != sorted(set(orders), reverse=True):
            raise ViolationError(f"{self.name}: versions are out of order, or listed twice")
        if stored - self.doomed - set(orders):
            raise ViolationError(f"{self.name}: a version is lost")
        if deleted & set(orders):
            raise ViolationError(f"{self.name}: a deleted replica has come back")
        self.stored.update(orders)
        return versions

    async def read(self, version):
        """Checks that a version is found by its id, with all its bytes."""
        try:
            found = await self.store.get(self.bucket, KEY, id_of(version))
            data = await read_range(found, 0, version.size)
        except DeleteMarkerError:
            return
        except NotFoundError:
            if version.order in self.doomed:
                return
            raise ViolationError(f"{self.name}: a version is lost to a read") from None
        if version.order not in self.doomed and data != content(value_of(version.etag)):
            raise ViolationError(f"{self.name}: wrong bytes for {version.etag}")

    def check_clocks(self):
        for store in self.stores:
            context = store.context
            if context.clock.tick().hlc > context.runtime.steady_ms() + 3_600_000:
                raise ViolationError(f"{self.name}: a foreign id has advanced the clock")


def id_of(version):
    """Returns the id as a client names it."""
    return version_of_text(version_text(version.version_id))


async def act(rng, side, other, numbers, step_count):
    """Plays a client of `side`, and a sender to `other` whose link is down at first."""
    kinds = {"put": 6, "marker": 1, "remove": 2, "tag": 2, "read": 2, "send": 10}
    for run_step in range(step_count):
        await trio.sleep(rng.choice([0, 0.01, 0.1]))
        kind = rng.choices(list(kinds), list(kinds.values()))[0]
        if kind == "send" and run_step < step_count // 3:
            kind = "put"
        side.trace.log(side.name, kind)
        with suppress(ClusterError), trio.move_on_after(rng.choice([0.02, 30, 30, 30, 30])):
            match kind:
                case "put":
                    await side.write((next(numbers), rng.choice(SIZES)))
                case "marker":
                    await side.write(None)
                case "remove":
                    await side.remove()
                case "tag":
                    await side.tag(str(next(numbers)))
                case _ if versions := await side.versions():
                    await (side.read if kind == "read" else other.receive)(rng.choice(versions))


async def scenario(rng, trace, *, step_count=12):
    """Runs clients and replication under faults, then exchanges all versions and compares them."""
    with short_records(rng) if rng.random() < 0.8 else nullcontext():
        async with trio.open_nursery() as nursery:
            a, b = sides = [Side(rng, nursery, trace, name) for name in "ab"]
            numbers = count(1)
            for side in sides:
                await side.begin((next(numbers), 100))
                nursery.start_soon(side.world.collect)
            async with trio.open_nursery() as faults:
                for side in sides:
                    faults.start_soon(side.world.chaos)
                async with trio.open_nursery() as clients:
                    for side, other in [(a, b), (b, a)] * 2:
                        clients.start_soon(act, rng, side, other, numbers, step_count)
                faults.cancel_scope.cancel()
            for side in sides:
                side.is_calm = True
                side.world.end_faults()
            await trio.sleep(3)
            await compare(rng, a, b)
            nursery.cancel_scope.cancel()
    return sides


async def compare(rng, a, b):
    """Sends all versions both ways, and checks that the stores agree on those not deleted."""
    for side, other in (a, b), (b, a):
        versions = await with_retries(side.versions)
        for version in rng.sample(versions, len(versions)):
            await with_retries(partial(other.receive, version))
    await trio.sleep(5)  # garbage is collected
    shown = defaultdict(list)
    for side in a, b:
        for version in await with_retries(side.versions):
            await with_retries(partial(side.read, version))
            if version.order not in a.doomed | b.doomed:
                tags = decode(version.attributes).tags
                shown[side].append(
                    (version.order, version.foreign_id, version.etag, version.mtime_ms, tags)
                )
        side.check_clocks()
        side.world.check_storage()
    if shown[a] != shown[b]:
        raise ViolationError(f"the stores differ:\n{shown[a]}\n{shown[b]}")

"""Simulates a versioned bucket under faults, while its versioning mode changes.

Clients put, tag, read, list and delete versions, on one node with several coordinators or on a
cluster. The spill scenarios shorten records, so that old versions keep moving to spill registers.
`python -m tests.sim.replay SEED versions` (or `versions-cluster`, `spill`, `spill-cluster`) replays
one seed.
"""

from contextlib import contextmanager, suppress
from functools import partial
from itertools import count

import trio

from cli.chaos.versions.model import MARKER, ListedVersions, Outcome, Put, Read, Remove, Update
from cluster.base.errors import (
    ClusterError,
    DeleteMarkerError,
    ExistsError,
    NotFoundError,
    OutcomeUnknownError,
    PreconditionError,
)
from cluster.objects.model import (
    NULL,
    Absent,
    BodySummary,
    PartChoice,
    Versioning,
    VersionPosition,
    version_text,
)
from cluster.register import spill
from cluster.register.messages import Learn
from s3.protocol.version_ids import parse_version_id
from tests.sim.version_checker import ModeChange, Observations, check_versions
from tests.support.objects.local_store import read_range
from tests.support.sim.checkers import ViolationError
from tests.support.sim.cluster import LINKS, NODES, ClusterWorld
from tests.support.sim.content import content, part_request, put_request, tag_of
from tests.support.sim.network import LinkSettings
from tests.support.sim.single_node import SingleNode
from tests.support.sim.world import with_retries

SIZES = (0, 1, 100, 4096, 4097, 20_000, 70_000, 300_000)
KEYS = (b"a", b"b/1", b"c")
KINDS = {
    "put": 24, "create": 6, "upload": 5, "delete": 14, "remove": 16, "get": 12, "get-version": 12, "list": 16,
    "tag": 5, "tag-version": 7,
}  # fmt: skip
WRITES = {"put", "create", "upload"}


class DropsLearns:
    """A drive that drops most LEARN messages, so that readers must confirm its states."""

    def __init__(self, drive, rng):
        self._drive, self._rng = drive, rng

    def __getattr__(self, name):
        return getattr(self._drive, name)

    def submit(self, request, reply):
        if not isinstance(request, Learn) or self._rng.random() < 0.2:
            self._drive.submit(request, reply)


class VersionClients:
    """The clients of a versioned bucket, and their history."""

    def __init__(self, rng, trace, client_profile):
        self.rng, self.trace, self.client_profile = rng, trace, client_profile
        self.numbers = count(1)
        self.history = {key: [] for key in KEYS}
        self.observed = Observations()
        self.changes = [ModeChange(Versioning.UNVERSIONED, -1.0, -1.0)]
        self.ids = {key: [NULL] for key in KEYS}  # the version ids that clients have seen

    async def administrator(self, any_store):
        """Sets the versioning mode three times, with random pauses."""
        for mode in (
            Versioning.ENABLED,
            *self.rng.choices([Versioning.ENABLED, Versioning.SUSPENDED], weights=[1, 2], k=2),
        ):
            await trio.sleep(self.rng.choice([0.0, 0.05, 0.5]))
            with trio.move_on_after(30):  # the node may crash meanwhile
                await self.change(any_store(), mode)

    async def change(self, store, mode):
        try:
            bucket = await store.get_bucket("sim")
        except ClusterError:
            return
        change = ModeChange(mode, trio.current_time())
        self.changes.append(change)
        try:
            await store.set_versioning(bucket, mode)
            change.acknowledged = trio.current_time()
        except ClusterError as error:
            self.trace.log("mode", mode, type(error).__name__)
        self.trace.log("mode", mode, change.acknowledged)

    async def run_step(self, store, name):
        """Runs one random step of a client."""
        try:
            bucket = await store.get_bucket("sim")
        except ClusterError as error:
            self.trace.log(name, type(error).__name__)
            return
        if self.rng.random() < 0.12:
            await self.list_page(store, bucket)
        else:
            await self.one(store, bucket, name)

    async def one(self, store, bucket, name):
        rng = self.rng
        kind, key = rng.choices(list(KINDS), list(KINDS.values()))[0], rng.choice(KEYS)
        op = self.draw(kind, key)
        self.history[key].append(op)
        try:
            with trio.move_on_after(rng.choice([0.01, 30, 30, 30, 30])):
                await self.carry_out(kind, store, bucket, key, op)
                op.outcome = Outcome.OK
        except PreconditionError:
            op.outcome = Outcome.REFUSED
        except OutcomeUnknownError:
            op.outcome = Outcome.UNKNOWN
        except ClusterError as error:
            op.outcome = Outcome.FAILED
            self.trace.log(name, type(error).__name__)
        op.end = trio.current_time()
        self.trace.log(name, kind, key, op.outcome)

    def draw(self, kind, key):
        """Returns an operation of this kind that starts now."""
        rng, start = self.rng, trio.current_time()
        if kind in WRITES:
            value = (next(self.numbers), rng.choice(SIZES))
            return Put(start=start, content=value, if_absent=kind == "create")
        version_id = rng.choice(self.ids[key])
        match kind:
            case "delete":
                return Put(start=start, content=MARKER)
            case "remove":
                return Remove(start=start, version_id=version_id)
            case "tag" | "tag-version":
                return Update(
                    start=start, attribute="tags", value=str(next(self.numbers)), is_current=kind == "tag",
                    version_ids=() if kind == "tag" else (version_id,),
                )  # fmt: skip
            case "get" | "get-version":
                return Read(start=start, version_id=None if kind == "get" else version_id)
            case _:
                return ListedVersions(start=start)

    async def carry_out(self, kind, store, bucket, key, op):
        match op:
            case Put() if kind == "upload":
                await self.upload(store, bucket, key, op.content)
            case Put() if kind == "delete":
                done = await store.delete(bucket, key)
                is_marker = done is not None and done.delete_marker
                op.version_ids = (self.note(key, MARKER, done) if is_marker else NULL,)
            case Put():
                expect = (Absent(),) if op.if_absent else ()
                made = await store.put(bucket, key, put_request(op.content, self.rng, expect))
                op.version_ids = (self.note(key, op.content, made),)
            case Remove():
                done = await store.delete(bucket, key, version_id=parse_version_id(op.version_id))
                op.has_found = done is not None
            case Update():
                target = None if op.is_current else parse_version_id(op.version_ids[0])
                done = await store.change_attributes(
                    bucket, key, target, lambda _: op.value.encode()
                )
                op.version_ids = (version_text(done.version_id),)
            case Read():
                op.found = await self.observe(store, bucket, key, op.version_id)
            case ListedVersions():
                op.entries = await self.listed(store, bucket, key)

    def note(self, key, value, version):
        version_id = self.observed.note(key, value, version)
        if version_id not in self.ids[key]:
            self.ids[key].append(version_id)
        return version_id

    async def observe(self, store, bucket, key, version_id):
        """Verifies a version's bytes. Returns its id, content and tags, or None if it is absent."""
        try:
            found = await store.get(bucket, key, version_id and parse_version_id(version_id))
        except DeleteMarkerError as error:
            return version_text(error.version_id), {"content": MARKER}
        except NotFoundError as error:
            if error.kind not in {"key", "version"}:
                raise
            return None
        version, value = found.version, value_of(found.version)
        if await read_range(found, 0, version.size) != content(value):
            raise ViolationError(f"{key!r}: wrong bytes for {value}")
        return self.note(key, value, version), {
            "content": value,
            "tags": version.attributes.decode(),
        }

    async def listed(self, store, bucket, key):
        """Returns the versions of one key from a single page, which must be an atomic snapshot."""
        page = await store.list_versions(
            bucket, prefix=key, delimiter=b"", start=VersionPosition(key), limit=1000
        )
        rows = [(value_of(e.version), e.version, e.is_latest) for e in page.entries]
        seen = self.observed.note_all(key, rows)
        for value, version, _ in rows:
            self.note(key, value, version)
        return seen

    async def list_page(self, store, bucket):
        """Lists all versions in small pages, and checks for disorder and duplicates."""
        start, rows = VersionPosition(b""), []
        try:
            while start is not None:
                page = await store.list_versions(
                    bucket, prefix=b"", delimiter=b"", start=start, limit=self.rng.choice([1, 2, 5])
                )
                rows += page.entries
                start = page.resume
        except ClusterError:
            return
        keys = [entry.key for entry in rows]
        if keys != sorted(keys):
            raise ViolationError(f"keys out of order: {keys}")
        named = [(entry.key, entry.version.version_id) for entry in rows]
        if len(set(named)) != len(named):
            raise ViolationError(f"a version is listed twice: {named}")

    async def upload(self, store, bucket, key, value):
        """Uploads a value in one or two parts, and sends Complete once or twice."""
        data, choices = content(value), []
        upload = await store.create_upload(bucket, key, b"")
        bodies = (data[:100], data[100:]) if len(data) > 100 else (data,)
        for number, body in enumerate(bodies, 1):
            part = await store.put_part(bucket, key, upload, number, part_request(body, self.rng))
            choices.append(PartChoice(number=number, etag=part.etag))
        summary = BodySummary(etag=tag_of(value), attributes=b"")
        verdicts = []

        async def complete():
            try:
                verdicts.append(
                    await store.complete_upload(bucket, key, upload, choices, lambda _, __: summary)
                )
            except ClusterError as error:
                verdicts.append(error)

        async with trio.open_nursery() as nursery:
            for _ in range(self.rng.choice([1, 1, 2])):
                nursery.start_soon(complete)
        errors = [verdict for verdict in verdicts if isinstance(verdict, ClusterError)]
        if len(errors) == len(verdicts):
            unknown = [error for error in errors if isinstance(error, OutcomeUnknownError)]
            raise (unknown or errors)[0]

    async def check(self, store):
        """Checks that all remaining versions are readable, and that the history is linearizable."""
        bucket = await with_retries(lambda: store.get_bucket("sim"))
        for key in KEYS:
            listing = await self.record(
                key, ListedVersions, "entries", partial(self.listed, store, bucket, key)
            )
            for name, _ in listing.entries:
                observe = partial(self.observe, store, bucket, key, name)
                await self.record(key, partial(Read, version_id=name), "found", observe)
        check_versions(self.history, self.changes)

    async def record(self, key, kind, field, read):
        """Adds a read to the history that must succeed within seconds. Its result is the operation's `field`."""
        start = trio.current_time()
        with trio.fail_after(5):
            result = {field: await with_retries(read)}
        op = kind(start=start, end=trio.current_time(), outcome=Outcome.OK, **result)
        self.history[key].append(op)
        return op


def value_of(version):
    if version.delete_marker:
        return MARKER
    number, _, size = version.etag.partition("-")
    return int(number), int(size)


class VersionedNode(SingleNode):
    """One node, whose drives drop most LEARN messages in half of the seeds."""

    make_clients = VersionClients

    def __init__(self, rng, nursery, trace):
        deaf = rng.random() < 0.5
        super().__init__(
            rng, nursery, trace, (lambda drive: DropsLearns(drive, rng)) if deaf else None
        )

    async def check(self, store):
        await self.clients.check(store)
        self.check_storage()


class VersionedCluster(ClusterWorld):
    """A cluster with a versioned bucket."""

    make_clients = VersionClients

    async def check(self, store):
        await self.clients.check(store)
        self.check_storage()


async def scenario(rng, trace, *, step_count=14):
    """Runs clients and mode changes on one node under faults, and then checks the store."""
    async with trio.open_nursery() as nursery:
        world = VersionedNode(rng, nursery, trace)
        stores = [world.coordinator(nursery) for _ in range(rng.randint(1, 3))]
        await stores[0].create_bucket("sim", "root", b"")
        with trio.CancelScope() as faults:
            async with trio.open_nursery() as clients:
                clients.start_soon(
                    run_clients, world, faults, lambda: rng.choice(stores), step_count
                )
                clients.start_soon(world.chaos)
                clients.start_soon(world.collect)
        world.end_faults()
        await trio.sleep(2)
        await world.check(stores[0])
        nursery.cancel_scope.cancel()
    return world


async def cluster_scenario(rng, trace, *, step_count=14):
    """Runs clients and mode changes on a cluster under faults, and then checks the store."""
    async with trio.open_nursery() as nursery:
        world = VersionedCluster(rng, nursery, trace)
        trace.log("links", world.links)

        def any_store():
            return world.processes[rng.choice(NODES)].store

        await world.settle()

        async def create():
            with suppress(ExistsError):  # an earlier attempt succeeded, but its reply was lost
                await any_store().create_bucket("sim", "root", b"")

        # Some seeds give a write less time than two round trips of their links take.
        world.network.use(LinkSettings())
        await with_retries(create)
        world.network.use(LINKS[world.links])
        with trio.CancelScope() as faults:
            async with trio.open_nursery() as clients:
                clients.start_soon(run_clients, world, faults, any_store, step_count)
                clients.start_soon(world.chaos)
                clients.start_soon(world.collect)
        world.end_faults()
        await world.settle()
        world.calendar.advance_wall_clock(100)  # makes unreferenced data old enough to be collected
        with trio.move_on_after(12):
            await world.collect()
        await world.check(any_store())
        nursery.cancel_scope.cancel()
    return world


@contextmanager
def short_records(rng):
    """Temporarily limits records to between one and three versions."""
    usual = spill.MOST_VERSIONS, spill.KEPT_VERSIONS, spill.MOST_LEAVING
    spill.MOST_VERSIONS, spill.KEPT_VERSIONS = rng.choice([(1, 1), (2, 1), (3, 2)])
    spill.MOST_LEAVING = spill.MOST_VERSIONS + 1
    try:
        yield
    finally:
        spill.MOST_VERSIONS, spill.KEPT_VERSIONS, spill.MOST_LEAVING = usual


async def spill_scenario(rng, trace):
    """Runs `scenario` with short records, so that old versions spill."""
    with short_records(rng):
        return await scenario(rng, trace)


async def spill_cluster_scenario(rng, trace):
    """Runs `cluster_scenario` with short records, so that old versions spill."""
    with short_records(rng):
        return await cluster_scenario(rng, trace)


async def run_clients(world, faults, any_store, step_count):
    """Runs the clients and the administrator to completion, and then cancels the faults."""
    async with trio.open_nursery() as nursery:
        nursery.start_soon(world.clients.administrator, any_store)
        world.clients.client_profile.step_count = step_count
        for number in range(world.rng.randint(2, 4)):
            nursery.start_soon(world.client, any_store(), f"client-{number}")
    faults.cancel()

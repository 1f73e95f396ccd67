"""The change feed under faults: it must reproduce the buckets while subscribers come and go (I22 to I24)."""

import math
from collections import defaultdict
from contextlib import suppress
from functools import partial
from itertools import count

import attrs
import trio
from msgspec.structs import replace

from cluster.base.errors import ClusterError, ExistsError, OutcomeUnknownError
from cluster.drives.drive import VOTING, DriveError
from cluster.feed.model import SubscriberUnavailableError
from cluster.objects.model import (
    Absent,
    Cause,
    ChangeKind,
    Resubscribe,
    Subscription,
    Versioning,
    VersionPosition,
)
from cluster.register.messages import CHANGES
from tests.sim import moving
from tests.support.sim import cluster
from tests.support.sim.checkers import ViolationError
from tests.support.sim.cluster import ClusterWorld
from tests.support.sim.content import put_request
from tests.support.sim.network import LinkSettings
from tests.support.sim.world import with_retries

PREFIX = "sim:"
STEADY, UNRELIABLE = (
    "sim:steady",
    "sim:unreliable",
)  # the second one is often down, and defers changes
SUBSCRIBE = Resubscribe(PREFIX, (Subscription(STEADY), Subscription(UNRELIABLE)))
DRAIN_SECONDS = 150
TURNS = {"put": 8, "create": 2, "delete": 4, "remove": 3, "tag": 2, "burst": 1, "temporary": 1}


@attrs.define
class Write:
    """What a client knows of one write. Its number is in the details of its change."""

    bucket: bytes
    key: bytes
    start: float
    end: float = math.inf
    outcome: str = "unknown"  # or "changed", or "nothing" if it certainly had no effect


class FeedClients:
    """The writers and the subscribers of a run."""

    def __init__(self, rng, trace, client_profile):
        self.rng, self.trace, self.client_profile = rng, trace, client_profile
        self.writes: dict[int, Write] = {}
        self.changes = {}  # by the number of the write
        self.done_at = defaultdict(dict)  # for each subscriber, when it first processed each write
        self.deliveries = 0
        self.marks = []  # (when it was asked for, when it was answered, the backlog)
        self.is_unreliable = True
        self._numbers = count(1)
        self._versions = []  # (bucket name, key, version id)
        self.buckets = {}

    async def open_bucket(self, store, name, versioning=Versioning.UNVERSIONED):
        with suppress(ExistsError):
            await store.create_bucket(name, "root", b"", versioning)
        return await store.change_bucket(await store.get_bucket(name), bytes, SUBSCRIBE)

    async def set_up(self, store):
        for name, mode in (("plain", Versioning.UNVERSIONED), ("kept", Versioning.ENABLED)):
            self.buckets[name] = await with_retries(partial(self.open_bucket, store, name, mode))

    # -- writers

    async def run_step(self, store, _who):
        rng = self.rng
        (kind,) = rng.choices(list(TURNS), list(TURNS.values()))
        bucket, key = (
            rng.choice(list(self.buckets.values())),
            rng.choice(self.client_profile.keys[:3]),
        )
        if kind == "burst":  # enough for a record to spill
            for _ in range(rng.choice([3, 18])):
                await self.put(store, bucket, key)
        elif kind == "temporary":
            with suppress(ClusterError):
                await self.use_and_delete(store, f"temporary-{next(self._numbers)}")
        elif kind in {"put", "create"}:
            await self.put(store, bucket, key, (Absent(),) if kind == "create" else ())
        elif kind == "delete":
            await self.delete(store, bucket, key)
        elif self._versions:
            name, key, version_id = rng.choice(self._versions)
            change = self.delete if kind == "remove" else self.tag
            await change(store, self.buckets[name], key, version_id)

    async def use_and_delete(self, store, name):
        bucket = await self.open_bucket(store, name)
        await self.put(store, bucket, b"key")
        await self.delete(store, bucket, b"key")
        await store.delete_bucket(bucket)

    async def put(self, store, bucket, key, expect=(), source=None):
        def work(number, cause):
            value = number, self.rng.choice([1, 1, 1, 5000]) if source is None else 1
            request = put_request(value, self.rng, expect, source)
            return store.put(bucket, key, replace(request, cause=cause))

        version = await self._write(bucket, key, "put", work)
        if version is not None and bucket.name in self.buckets:
            self._versions.append((bucket.name, key, version.version_id or b""))

    async def delete(self, store, bucket, key, version_id=None):
        def work(_, cause):
            return store.delete(bucket, key, version_id=version_id, cause=cause)

        await self._write(bucket, key, "delete", work)

    async def tag(self, store, bucket, key, version_id):
        def work(number, cause):
            tags = b"%d" % number
            return store.change_attributes(bucket, key, version_id, lambda _: tags, cause=cause)

        await self._write(bucket, key, "tag", work)

    async def _write(self, bucket, key, name, work):
        number, version = next(self._numbers), None
        write = self.writes[number] = Write(bucket.bucket_id, key, trio.current_time())
        try:
            with trio.move_on_after(self.rng.choice(self.client_profile.timeouts)):
                version = await work(number, Cause(name, lambda _: b"%d" % number))
        except OutcomeUnknownError:
            pass
        except ClusterError:
            write.outcome = "nothing"
        if version is not None:
            write.outcome, write.end = "changed", trio.current_time()
        self.trace.log(name, bucket.name, key, number, write.outcome)
        return version

    # -- subscribers

    async def deliver(self, subscriber, changes):
        await trio.sleep(self.rng.choice([0, 0, 0.01, 0.3]) if self.is_unreliable else 0)
        is_unreliable = self.is_unreliable and subscriber == UNRELIABLE
        if is_unreliable and self.rng.random() < 0.5:
            raise SubscriberUnavailableError
        left = [change for change in changes if is_unreliable and self.rng.random() < 0.3]
        for change in changes:
            number = int(change.details)
            if self.changes.setdefault(number, change) != change:
                raise ViolationError(f"I22: write {number} has two changes")
            if change not in left:
                self.deliveries += 1
                self.done_at[subscriber].setdefault(number, trio.current_time())
                self.trace.log("delivered", subscriber, number)
        return left

    async def note_mark(self, feed):
        asked = trio.current_time()
        with suppress(ClusterError):
            backlog = await feed.backlog(PREFIX)
            self.marks.append((asked, trio.current_time(), backlog))

    # -- checks

    def check_deliveries(self):
        for number, write in self.writes.items():
            seen = [number in self.done_at[subscriber] for subscriber in (STEADY, UNRELIABLE)]
            if write.outcome == "nothing" and number in self.changes:
                raise ViolationError(f"I22: write {number} failed, and has a change")
            if (write.outcome == "changed" or number in self.changes) and not all(seen):
                raise ViolationError(f"I23: the change of write {number} was lost")

    def check_marks(self):
        for asked, answered, backlog in self.marks:
            for subscriber, done_at in self.done_at.items():
                mark = backlog.high_water_ms(subscriber)
                for number, change in self.changes.items():
                    is_covered = self.writes[number].end < asked and change.time_ms < mark
                    if is_covered and done_at[number] > answered:
                        raise ViolationError(f"I24: at {asked}, the mark had passed write {number}")

    def check_order(self):
        """Checks that sequencers follow real time.

        Changes of existing versions are ordered only within each version.
        """
        lanes = defaultdict(list)
        for number, change in sorted(self.changes.items(), key=lambda item: item[1].sequencer):
            lanes[change.bucket_id, change.key, change.version_id].append(number)
            if change.kind in {ChangeKind.CREATED, ChangeKind.MARKER}:
                lanes[change.bucket_id, change.key].append(number)
        for numbers in lanes.values():
            begun = -math.inf
            for number in numbers:
                if self.writes[number].end < begun:
                    raise ViolationError(f"the sequencer of write {number} is out of order")
                begun = max(begun, self.writes[number].start)

    def replay(self, bucket):
        """Returns the ETag and the attributes of each version that the feed says the bucket has."""
        versions = {}
        for change in sorted(self.changes.values(), key=lambda change: change.sequencer):
            if change.bucket_id == bucket.bucket_id:
                if change.kind is ChangeKind.REMOVED:
                    versions.pop((change.key, change.version_id), None)
                else:
                    tags = change.details if change.kind is ChangeKind.UPDATED else b""
                    versions[change.key, change.version_id] = change.etag, tags
        return versions


async def list_all(store, bucket):
    found, start = {}, VersionPosition(b"")
    while start is not None:
        page = await store.list_versions(bucket, prefix=b"", delimiter=b"", start=start, limit=1000)
        for entry in page.entries:
            found[entry.key, entry.version.version_id] = (
                entry.version.etag,
                entry.version.attributes,
            )
        start = page.resume
    return found


class WithFeed:
    """Makes a world's nodes serve the subscribers, and replaces its clients and its checks."""

    make_clients = FeedClients

    def start(self, node):
        super().start(node)
        self._nursery.start_soon(self._serve, self.processes[node])

    async def _serve(self, process):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(process.core.feed.serve, PREFIX, self.clients.deliver)
            await process.died.wait()
            nursery.cancel_scope.cancel()

    async def run_workload(self, *around):
        self.network.use(LinkSettings())  # with some seeds, almost no commit would succeed
        await self.clients.set_up(self.processes[self.nodes[0]].store)
        self.network.use(cluster.LINKS[self.links])
        await super().run_workload(*around, self._ask_for_marks)

    async def _ask_for_marks(self):
        while True:
            await trio.sleep(self.rng.choice([0.05, 0.3, 1]))
            with trio.move_on_after(3):
                await self.clients.note_mark(self.processes[self.pick()].core.feed)

    def outbox_rows(self):
        voting = (drive for drive in self.drives if drive.state in VOTING)
        heads = (head for drive in voting for head in drive.disk.index.rows.values())
        return [head.row for head in heads if head.flags & CHANGES]

    async def drain(self):
        """Waits until all outboxes and all queues of subscribers are empty."""
        self.clients.is_unreliable = False
        feed = self.processes[self.nodes[0]].core.feed
        with trio.move_on_after(DRAIN_SECONDS):
            while self.outbox_rows() or (await with_retries(partial(feed.backlog, ""))).subscribers:
                for drive in self.drives:
                    with suppress(DriveError):
                        await drive.collect()
                await trio.sleep(1)
            return
        backlog = await with_retries(partial(feed.backlog, ""))
        raise ViolationError(f"the feed does not drain: {self.outbox_rows()}, {backlog}")

    async def check(self, store):
        clients = self.clients
        await self.drain()
        for bucket in clients.buckets.values():
            stored, reported = (
                await with_retries(partial(list_all, store, bucket)),
                clients.replay(bucket),
            )
            if stored != reported:
                different = sorted(map(str, stored.items() ^ reported.items()))
                raise ViolationError(f"I22: the feed does not reproduce the bucket: {different}")
        clients.check_deliveries()
        clients.check_marks()
        clients.check_order()
        self.oracle.check_invariants()


class FeedWorld(WithFeed, ClusterWorld):
    """The feed under crashes, network partitions and drive failures."""


class MovingFeedWorld(WithFeed, moving.MovingWorld):
    """The feed while partitions split and move."""


moving_scenario = partial(moving.scenario, make_world=MovingFeedWorld)
scenario = partial(cluster.scenario, make_world=FeedWorld)

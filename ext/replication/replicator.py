"""The consumer of the change feed that replicates keys, and that continues scans."""

from collections import defaultdict
from collections.abc import Collection, Sequence
from functools import partial

from msgspec.structs import replace

from cluster.base.clock import Ballot
from cluster.base.errors import ClusterError, NotFoundError
from cluster.base.supervision import Background, Emit, run_for_each
from cluster.feed.model import ObjectChange, SubscriberUnavailableError
from cluster.node.running import Node
from cluster.objects.model import Bucket, VersionPosition
from cluster.register.records import ChangeKind
from ext.metrics.status import Sample
from ext.replication.attempts import AttemptOutcome, Attempts
from ext.replication.destinations import Destination
from ext.replication.keys import KeyRequest, KeyStep, ReplicationRoute
from ext.replication.links import DestinationLinks
from ext.replication.queues import (
    CLIENT_UPDATES,
    SCAN,
    SCANNED_KEY,
    ReplicationScan,
    common_prefix,
    decode_scan,
    enqueue_scan,
    lag_seconds,
    request_scan,
)
from ext.replication.reports import REPLICATION_BACKLOG, REPLICATION_LAG, KeyNotReplicated
from s3.buckets.replication import QUEUE_PREFIX, REPLICATION, SCAN_SUFFIX, scan_queue
from s3.objects.causes import CauseName
from s3.remote import RemoteError
from s3.request import Context

_KEYS_AT_ONCE = 16  # for each queue and set
_SCAN_PAGE = 1000  # versions
# A scan pauses while its queue has one entry for each KiB that the feed's queues may take, within these bounds.
_LEAST_WAITING = 32
_MOST_WAITING = 10_000


class Replicator:
    """Replicates the changes that the feed delivers on this node."""

    def __init__(self, node: Node, context: Context, background: Background, emit: Emit) -> None:
        self._core = node.core
        self._context = context
        self._emit = emit
        self.links = DestinationLinks(node.core, lambda: node.core.feed.led_share, emit)
        self.attempts: Attempts[tuple[str, bytes]] = Attempts(background)  # by queue and key
        self._postponed: set[str] = set()  # the queues for which `_postpone` has added a scan
        queue_kib = self._core.feed.max_queue_bytes // 1024
        self._max_waiting = min(max(queue_kib, _LEAST_WAITING), _MOST_WAITING)

    def routes_of(self, bucket: Bucket) -> list[ReplicationRoute]:
        """Returns a route for each destination of a bucket."""
        replication = REPLICATION.of(bucket)
        if replication is None:
            return []
        route = partial(ReplicationRoute, self._context, self._core.store, bucket, replication)
        return [route(destination) for destination in replication.destinations]

    async def deliver(
        self, subscriber: str, changes: Sequence[ObjectChange]
    ) -> Collection[ObjectChange]:
        """See cluster.feed.model.Deliver."""
        by_key: defaultdict[bytes, list[ObjectChange]] = defaultdict(list)
        for change in changes:
            # A replica is not passed on, which rules out loops, and cannot revive a version that was deleted.
            if change.kind is ChangeKind.UPDATED or change.cause != CauseName.REPLICA:
                by_key[change.key].append(change)
        if not by_key:
            return ()
        route = await self._find_route(subscriber, changes[0])
        if route is None:
            return ()
        if reason := self._core.outbound.explain("replication"):
            await self._postpone(route, subscriber, reason)
            return ()
        destination = await self.links.open(route)
        scans = by_key.pop(b"", ())  # the entry of a scan has no key
        undone = set[bytes]()

        async def replicate(key: bytes) -> None:
            attempt = partial(self._attempt, route, destination, key, by_key[key])
            sequencers = frozenset(change.sequencer for change in by_key[key])
            if left := await self.attempts.run((route.queue, key), sequencers, attempt):
                undone.update(left)
                await self.links.open(route)  # the attempt may have found it unavailable

        await run_for_each(list(by_key), replicate, _KEYS_AT_ONCE)
        if scans and await self._is_full(subscriber, len(changes), staying=len(undone)):
            return [change for change in changes if change.sequencer in undone or not change.key]
        for scan in {decode_scan(change.details) for change in scans if change.cause == SCAN}:
            await self._continue_scan(route, subscriber, scan)
        return [change for change in changes if change.sequencer in undone]

    async def _postpone(self, route: ReplicationRoute, subscriber: str, reason: str) -> None:
        """Replaces the writes to a fork with one scan, which finds them when replication is turned on.

        Those of a store that may be a copy just wait, as they do for a destination that is down.
        """
        if subscriber != route.queue or "replication" not in self._core.layout.turned_off:
            raise SubscriberUnavailableError(reason)
        if route.queue not in self._postponed:
            await request_scan(self._core, route.bucket, scan_queue(route.queue), ReplicationScan())
            self._postponed.add(route.queue)

    async def _find_route(self, subscriber: str, change: ObjectChange) -> ReplicationRoute | None:
        """Returns the route of a queue, or None if its bucket or its rules are gone."""
        queue = subscriber.removesuffix(SCAN_SUFFIX)
        try:
            routes = self.routes_of(await self._core.store.get_bucket(change.bucket))
        except NotFoundError:
            routes = []
        except ClusterError as error:
            raise SubscriberUnavailableError(str(error)) from error
        route = next((candidate for candidate in routes if candidate.queue == queue), None)
        if route is None:
            self.links.by_queue.pop(queue, None)
            self.attempts.forget(lambda known: known[0] == queue)
        return route

    async def _attempt(
        self,
        route: ReplicationRoute,
        destination: Destination,
        key: bytes,
        changes: Sequence[ObjectChange],
        failures: int,
    ) -> AttemptOutcome:
        request = _request_of(changes, self._measure_lead())
        try:
            refusals = await KeyStep(route, destination, key, request).run()
        except (RemoteError, ClusterError) as error:
            undone = changes
            reason = str(error)
        else:
            undone = [
                change for change in changes if request.is_whole or change.version_id in refusals
            ]
            reason = next(iter(refusals.values()), "")
        if not (undone and reason):
            return AttemptOutcome()
        sequencers = {change.sequencer for change in undone}
        try:
            await self.links.open(route, is_suspect=True)
        except SubscriberUnavailableError:
            return AttemptOutcome(sequencers)
        if not failures:
            names = {"bucket": route.bucket.name, "destination": route.label, "key": key.decode()}
            self._emit(KeyNotReplicated(**names, reason=reason))
        return AttemptOutcome(sequencers, reason)

    async def _is_full(self, queue: str, delivered: int, *, staying: int) -> bool:
        """Returns whether a queue of scans has no room for another page, if of `delivered` entries `staying` remain."""
        # The backlog alone can mislead, because `request_scan` may already have removed some of the delivered scans.
        if staying >= self._max_waiting:
            return True
        leaving = delivered - staying
        try:
            backlog = await self._core.feed.backlog(queue)
        except ClusterError as error:
            raise SubscriberUnavailableError(str(error)) from error
        return backlog.of(queue).changes - leaving >= self._max_waiting

    async def _continue_scan(
        self, route: ReplicationRoute, queue: str, scan: ReplicationScan
    ) -> None:
        """Lists one page, and enqueues the keys that may need something, followed by the rest of the scan."""
        request = KeyRequest(
            with_replicas=scan.with_replicas, since_ms=scan.since_ms, lead_ms=self._measure_lead()
        )
        try:
            page = await self._core.store.list_versions(
                route.bucket,
                prefix=common_prefix(route.replication, route.destination),
                delimiter=b"",
                start=VersionPosition(scan.start),
                limit=min(_SCAN_PAGE, self._max_waiting),
                skips_corrupt=True,
            )
            # A corrupt key may still be repaired, so it is retried like any other that fails.
            keys = dict.fromkeys(page.skipped)
            for entry in page.entries:
                if entry.version is None:
                    continue
                source = route.select(entry.key, entry.version, request)
                is_due = source and (scan.is_resync or not source.state.is_current(source.meta))
                if is_due or route.select_changed_replica(entry.key, entry.version, request):
                    keys[entry.key] = None
            if page.resume is not None:  # the last key may have more versions
                keys[page.entries[-1].key] = None
            await enqueue_scan(self._core, route.bucket, queue, replace(scan, start=b""), keys)
            if page.resume is not None:
                rest = replace(scan, start=page.entries[-1].key + b"\0")
                await enqueue_scan(self._core, route.bucket, queue, rest)
        except ClusterError as error:
            raise SubscriberUnavailableError(str(error)) from error

    def _measure_lead(self) -> int:
        return max(0, self._core.clock.tick().hlc - self._core.runtime.wall_ms())

    async def read_gauges(self) -> list[Sample]:
        """Returns the backlog and the lag of each destination to which this node has sent. Raises ClusterError."""
        samples: list[Sample] = []
        if self.links.by_queue:
            backlog = await self._core.feed.backlog(QUEUE_PREFIX)
            for queue, link in self.links.by_queue.items():
                labels = (link.bucket, link.label)
                count = backlog.of(queue).changes + backlog.of(scan_queue(queue)).changes
                samples.append((REPLICATION_BACKLOG, labels, count))
                samples.append((REPLICATION_LAG, labels, lag_seconds(backlog, queue)))
        return samples


def _request_of(changes: Sequence[ObjectChange], lead_ms: int) -> KeyRequest:
    scans = [decode_scan(change.details) for change in changes if change.cause == SCANNED_KEY]
    if scans:
        return KeyRequest(
            is_whole=True,
            is_resync=any(scan.is_resync for scan in scans),
            with_replicas=any(scan.with_replicas for scan in scans),
            since_ms=min((scan.since_ms for scan in scans if scan.since_ms), default=0),
            lead_ms=lead_ms,
        )
    updates = [change for change in changes if change.kind is ChangeKind.UPDATED]
    return KeyRequest(
        created={change.version_id for change in changes if change.kind is not ChangeKind.UPDATED},
        # The order is reversed so that the first change of each version wins.
        updated={
            change.version_id: Ballot.unpack(change.sequencer).hlc for change in reversed(updates)
        },
        updated_here={change.version_id for change in updates if change.cause in CLIENT_UPDATES},
    )

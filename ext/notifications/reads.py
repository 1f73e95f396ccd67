"""Turns the reads that one process has answered into events.

A read commits nothing, so its event waits in memory for a moment, and then joins the durable queue of its target in a
batch. A read is therefore never delayed or failed by its event, and a process that is killed loses that batch.
"""

from collections import Counter, defaultdict

import msgspec
import trio

from cluster.base.errors import ClusterError
from cluster.feed.model import ObjectChange
from cluster.node.coordinator import Coordinator
from cluster.objects.model import Bucket
from cluster.register.records import ChangeKind
from ext.notifications.delivery import MESSAGES
from ext.notifications.events import CAUSE_OF_READ
from ext.notifications.rules import PENDING_PREFIX
from ext.notifications.watching import RecentChanges
from s3.answered import Answered
from s3.objects.causes import ChangeDetails

_BATCH_SECONDS = 0.5
_MAX_WAITING = 10_000  # events of one process; that is 14 MB with the longest keys


class ReadEventsLost(msgspec.Struct, frozen=True):
    """Event: events of reads were dropped, because the queue of their target could not be written in time."""

    target: str
    count: int


class ReadEvents:
    """The events of the reads in one process. `recent` gets those that someone watches."""

    def __init__(self, recent: RecentChanges) -> None:
        self._recent = recent
        self._core: Coordinator | None = None
        self._waiting = defaultdict[str, list[ObjectChange]](list)  # by queue
        self._count = 0  # including those that are being stored
        self._lost = Counter[str]()  # by queue, since the last report
        self._has_work = trio.Event()

    def record(self, event: Answered) -> None:
        """Consumes the event of any request. It reads nothing, because a read has looked its bucket up."""
        core = self._core
        if event.read is None or core is None or event.operation not in CAUSE_OF_READ:
            return
        assert event.bucket is not None
        assert event.key is not None
        bucket = core.store.known_bucket(event.bucket) or event.buckets.get(event.bucket)
        is_watched = self._recent.wants_reads(core, event.bucket)
        if bucket is None or not (bucket.subscriptions or is_watched):
            return
        key = event.key.encode()
        cause = CAUSE_OF_READ[event.operation]
        recipients = {
            (subscription.subscriber, subscription.label)
            for subscription in bucket.subscriptions
            if ChangeKind.READ in subscription.kinds and subscription.may_match(key, cause)
        }
        if not recipients and not is_watched:
            return
        change = _describe_read(core, bucket, key, event)
        if is_watched:
            self._recent.add_read(core, change)
        for queue, label in recipients:
            self._add(queue, msgspec.structs.replace(change, label=label))

    def _add(self, queue: str, change: ObjectChange) -> None:
        if self._count < _MAX_WAITING:
            self._waiting[queue].append(change)
            self._count += 1
        else:
            self._lost[queue] += 1
        self._has_work.set()

    async def run(self, core: Coordinator, has_stopped: trio.Event) -> None:
        """Stores the events until the process has stopped, and then tries once more."""
        self._core = core
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._keep_storing, core)
            await has_stopped.wait()
            nursery.cancel_scope.cancel()
        try:
            await self._store(core)
        finally:
            self._lost.update({queue: len(left) for queue, left in self._waiting.items()})
            self._report_losses(core)

    async def _keep_storing(self, core: Coordinator) -> None:
        while True:
            if not self._waiting:
                await self._has_work.wait()
            self._has_work = trio.Event()
            await trio.sleep(_BATCH_SECONDS)
            await self._store(core)
            self._report_losses(core)

    async def _store(self, core: Coordinator) -> None:
        """Tries each queue once. A failed attempt may have stored some events, which are then sent twice."""
        for queue, changes in list(self._waiting.items()):
            count = len(changes)
            try:
                await core.feed.enqueue(queue, changes[:count])
            except ClusterError:
                continue
            del changes[:count]
            self._count -= count
            if not changes:
                del self._waiting[queue]

    def _report_losses(self, core: Coordinator) -> None:
        for queue, count in self._lost.items():
            target = queue.removeprefix(PENDING_PREFIX)
            MESSAGES.add(count, (target, "lost"))
            core.runtime.emit(ReadEventsLost(target, count))
        self._lost.clear()


def _describe_read(core: Coordinator, bucket: Bucket, key: bytes, event: Answered) -> ObjectChange:
    assert event.read is not None
    version_id, size, etag = event.read
    caller = event.account or "", event.user or "", event.remote, event.request_id
    return ObjectChange(
        bucket=bucket.name,
        bucket_id=bucket.bucket_id,
        key=key,
        sequencer=core.registers.clock.tick().pack(),
        time_ms=core.runtime.wall_ms(),
        kind=ChangeKind.READ,
        cause=CAUSE_OF_READ[event.operation],
        version_id=version_id,
        size=size,
        etag=etag,
        details=msgspec.msgpack.encode(ChangeDetails(size, *caller)),
    )

"""The change feed of a storage process, and its interface for extensions. See docs/extending.md."""

import math
from collections.abc import Awaitable, Callable, Mapping, Sequence
from functools import partial
from weakref import WeakKeyDictionary

import attrs
import trio

from cluster.base.ids import DriveId, PartitionId, RowKey
from cluster.base.supervision import Emit, keep_running
from cluster.drives.drive import VOTING, DriveStatus
from cluster.engine.hosted_drive import HostedDrive
from cluster.engine.rows.queues.outbox import Outbox
from cluster.feed.collector import ChangeCollector
from cluster.feed.delivery import FeedConsumer, SetDelivery
from cluster.feed.limit import QueueLimiter, QueueOwner, queue_limits
from cluster.feed.model import Deliver, FeedSettings
from cluster.feed.queues import is_deferred
from cluster.feed.subscribers import SubscriberQueues
from cluster.layout.document import Layout
from cluster.layout.partitions import SET_BITS, set_of
from cluster.metadata.register_client import RegisterClient
from cluster.register.keys import is_segment
from cluster.register.partitions import partition_of
from cluster.register.records import Register


@attrs.define(eq=False)
class _Serving:
    """A consumer, and its deliveries for the sets in which this node leads a partition."""

    consumer: FeedConsumer
    nursery: trio.Nursery
    deliveries: dict[int, SetDelivery] = attrs.field(factory=dict)


class ChangeFeed(SubscriberQueues):
    """Collects changes while `run` is running, and delivers them to the consumers that `serve` has registered.

    Each partition has a leader that does both. Nodes determine it from their own view of the drives, so for a moment
    there may be none, which delays changes, or two, which duplicates them.
    """

    def __init__(
        self,
        registers: RegisterClient,
        layout: Callable[[], Layout],
        own: Callable[[], Mapping[DriveId, HostedDrive]],
        drive_statuses: Callable[[], Awaitable[Sequence[DriveStatus]]],
        emit: Emit,
        settings: FeedSettings | None = None,
    ) -> None:
        super().__init__(registers, layout)
        self._own = own
        self._drive_statuses = drive_statuses
        self._emit = emit
        self._settings = settings if settings is not None else FeedSettings()
        self._collectors: dict[int, ChangeCollector] = {}
        # By set: the outbox of each partition's first voting drive, if this node has it.
        self._leading: dict[int, dict[PartitionId, Outbox]] = {}
        # When each outbox was last searched for the changes of each set, or seen empty, in Trio's time.
        self._searched_at = WeakKeyDictionary[Outbox, dict[int, float]]()
        self._serving: list[_Serving] = []
        self._owners: dict[str, QueueOwner] = {}
        self._limiters: dict[int, tuple[QueueLimiter, trio.CancelScope]] = {}  # of the led sets

    @property
    def max_queue_bytes(self) -> int:
        """See FeedSettings."""
        return self._settings.max_queue_bytes

    async def serve(self, prefix: str, deliver: Deliver) -> None:
        """Delivers the changes of the subscribers whose names start with `prefix`, until cancelled.

        Every node must call it, because each delivers only the queues of partitions that it leads. `deliver` is called
        concurrently for different subscribers and sets, and is cancelled if the node ceases to lead them. If it raises
        an unexpected error, that is logged and treated like SubscriberUnavailableError.
        """
        async with trio.open_nursery() as nursery:
            serving = _Serving(FeedConsumer(prefix, deliver), nursery)
            self._serving.append(serving)
            try:
                for set_id in self._leading:
                    self._start_delivery(serving, set_id)
                await trio.sleep_forever()
            finally:
                self._serving.remove(serving)

    def add_owners(self, owners: Mapping[str, QueueOwner]) -> None:
        """Adds or replaces the owners of kinds of queues, under any unique names. Every node must call it.

        A queue without an owner has no limit.
        """
        self._owners.update(owners)
        for limiter, _ in self._limiters.values():
            limiter.check_soon()

    def find_owner(self, subscriber: str) -> QueueOwner | None:
        """Returns the owner of a subscriber's queue, if it has one."""
        return next((one for one in self._owners.values() if one.owns(subscriber)), None)

    def limits(self, drives: Sequence[DriveStatus]) -> dict[int, int]:
        """See queue_limits."""
        return queue_limits(self._layout(), drives, self._settings)

    @property
    def led_share(self) -> float:
        """The fraction of the sets in which this node delivers, by which a consumer can divide a common limit."""
        return len(self._leading) / max(len(self._set_ids()), 1)

    async def run(self) -> None:
        """Runs until cancelled. It accesses no drive unless that drive has changes."""
        try:
            async with trio.open_nursery() as nursery:
                while True:
                    for set_id in self._set_ids():
                        self._review(set_id, nursery)
                    await trio.sleep(self._settings.review_seconds)
        finally:
            for set_id in list(self._leading):
                self._resign(set_id)
            self._collectors.clear()

    def _own_outboxes(self, partition: PartitionId) -> dict[int, Outbox]:
        """Returns the outboxes of this node's voting drives of a partition, by their rank among all voting drives.

        The ranks begin at another position in each partition, which spreads the leaders over the nodes.
        """
        members = self._registers.members_of(partition)
        own = self._own()
        if not members.readers:  # a forced recovery has replaced all drives of the partition
            return {}
        first = (set_of(partition) + (partition >> SET_BITS)) % len(members.readers)
        drives = [members.drives[at] for at in (*members.readers[first:], *members.readers[:first])]
        voting = (own.get(drive.drive_id) for drive in drives if drive.state in VOTING)
        return {
            rank: drive.outbox
            for rank, drive in enumerate(voting)
            if drive is not None and drive.outbox is not None
        }

    def _rank_outboxes(self, set_id: int) -> dict[Outbox, dict[PartitionId, int]]:
        """Returns this node's outboxes in a set, each with its rank in each of its partitions."""
        layout = self._layout()
        ranks = dict[Outbox, dict[PartitionId, int]]()
        places = (place for drive in self._own() for place, _ in layout.positions_of(drive))
        for partition in dict.fromkeys(one.id for one in places if one.set_id == set_id):
            for rank, outbox in self._own_outboxes(partition).items():
                ranks.setdefault(outbox, {})[partition] = rank
        return ranks

    def _review(self, set_id: int, nursery: trio.Nursery) -> None:
        ranks = self._rank_outboxes(set_id)
        settings = self._settings
        if ranks and set_id not in self._collectors:
            collector = self._collectors[set_id] = ChangeCollector(
                self._registers, set_id, settings
            )
            nursery.start_soon(
                partial(keep_running, collector.run, task="changes", emit=self._emit)
            )
        before = self._leading.get(set_id, {})
        led = {
            key: outbox for outbox, some in ranks.items() for key, rank in some.items() if not rank
        }
        if led != before:
            self._resign(set_id)
            if led:
                self._lead(set_id, led)
                self._start_limiter(set_id, nursery)
        now = trio.current_time()
        for outbox, some in ranks.items():
            ages = {
                key: settings.overdue_seconds + rank * settings.standby_seconds
                for key, rank in some.items()
            }
            searched_at = self._searched_at.setdefault(outbox, {})
            if outbox.is_empty:
                searched_at[set_id] = now
            elif new := [key for key in some if led.get(key) is outbox is not before.get(key)]:
                self._collectors[set_id].search(outbox, dict.fromkeys(new, 0))
            elif now >= searched_at.get(set_id, -math.inf) + min(ages.values()) / 2:
                searched_at[set_id] = now
                self._collectors[set_id].search(outbox, ages)

    def _lead(self, set_id: int, outboxes: dict[PartitionId, Outbox]) -> None:
        self._leading[set_id] = outboxes
        for outbox in outboxes.values():
            outbox.on_chosen = partial(self._on_chosen, outbox)
        for serving in self._serving:
            self._start_delivery(serving, set_id)

    def _resign(self, set_id: int) -> None:
        if set_id in self._leading:
            del self._leading[set_id]
            self._limiters.pop(set_id)[1].cancel()
            for serving in self._serving:
                serving.deliveries.pop(set_id).stop()

    def _start_limiter(self, set_id: int, nursery: trio.Nursery) -> None:
        async def find_limit() -> int:
            return self.limits(await self._drive_statuses())[set_id]

        async def run() -> None:
            with scope:
                await keep_running(limiter.run, task="limit of the queues", emit=self._emit)

        limiter = QueueLimiter(
            registers=self._registers,
            set_id=set_id,
            layout=self._layout,
            find_limit=find_limit,
            find_owner=self.find_owner,
            emit=self._emit,
        )
        scope = trio.CancelScope()
        self._limiters[set_id] = limiter, scope
        if self._owners:
            limiter.check_soon()
        nursery.start_soon(run)

    def _start_delivery(self, serving: _Serving, set_id: int) -> None:
        delivery = serving.deliveries[set_id] = SetDelivery(
            self._registers,
            set_id,
            serving.consumer,
            self._settings,
            self._emit,
            lambda row: 0 in self._own_outboxes(partition_of(self._layout().masks, set_id, row)),
        )
        serving.nursery.start_soon(delivery.run)

    def _on_chosen(
        self, outbox: Outbox, partition: PartitionId, row: RowKey, chosen: Register
    ) -> None:
        set_id = set_of(partition)
        if self._leading.get(set_id, {}).get(partition) is not outbox:
            return
        if chosen.state.changes:
            self._collectors[set_id].add_chosen(row, chosen)
        elif is_segment(row) and chosen.state.live is not None:
            body = chosen.state.live.body
            self._limiters[set_id][0].add_segment(body.size if body is not None else 0)
            for serving in self._serving:
                serving.deliveries[set_id].add_segment(
                    row, is_deferred=is_deferred(chosen.state.live)
                )

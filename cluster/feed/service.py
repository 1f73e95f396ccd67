"""The change feed of a storage process, and its interface for extensions. See docs/extending.md."""

import math
from collections.abc import Awaitable, Callable, Mapping, Sequence
from functools import partial
from weakref import WeakKeyDictionary

import attrs
import trio

from cluster.base.activity import ActivitySignal, ActivityWatch
from cluster.base.ids import DriveId, PartitionId, RowKey
from cluster.base.supervision import Emit, keep_running
from cluster.drives.drive import VOTING, DriveStatus
from cluster.engine.hosted_drive import HostedDrive
from cluster.engine.rows.queues.outbox import Outbox
from cluster.feed.collector import ChangeCollector
from cluster.feed.delivery import FeedConsumer, QueueDelivery
from cluster.feed.limit import QueueLimiter, QueueOwner, queue_limit
from cluster.feed.model import Deliver, FeedSettings
from cluster.feed.queues import is_deferred
from cluster.feed.subscribers import SubscriberQueues
from cluster.layout.document import Layout
from cluster.layout.partitions import INDEX_SHIFT
from cluster.metadata.register_client import RegisterClient
from cluster.register.keys import is_segment
from cluster.register.partitions import partition_of
from cluster.register.records import Register


@attrs.define(eq=False)
class _Serving:
    """A consumer, and its delivery while this node leads a partition."""

    consumer: FeedConsumer
    nursery: trio.Nursery
    delivery: QueueDelivery | None = None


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
        activity: ActivitySignal,
        emit: Emit,
        settings: FeedSettings | None = None,
    ) -> None:
        super().__init__(registers, layout)
        self._own = own
        self._drive_statuses = drive_statuses
        self._activity = activity
        self._emit = emit
        self._settings = settings if settings is not None else FeedSettings()
        self._collector: ChangeCollector | None = None  # started once this node has a voting drive
        # The outbox of each partition's first voting drive, if this node has it.
        self._leading: dict[PartitionId, Outbox] = {}
        # When each outbox was last searched for changes, or seen empty, in Trio's time.
        self._searched_at = WeakKeyDictionary[Outbox, float]()
        self._serving: list[_Serving] = []
        self._owners: dict[str, QueueOwner] = {}
        # It runs while this node leads a partition.
        self._limiter: QueueLimiter | None = None
        self._limiter_scope = trio.CancelScope()

    @property
    def max_queue_bytes(self) -> int:
        """The configured limit of the queues, `FeedSettings.max_queue_bytes`. `limit` returns the one in force."""
        return self._settings.max_queue_bytes

    async def serve(self, prefix: str, deliver: Deliver) -> None:
        """Delivers the changes of the subscribers whose names start with `prefix`, until cancelled.

        Every node must call it, because each delivers only the queues of partitions that it leads. `deliver` is called
        concurrently for different subscribers, and is cancelled if the node ceases to lead them. If it raises
        an unexpected error, that is logged and treated like SubscriberUnavailableError.
        """
        async with trio.open_nursery() as nursery:
            serving = _Serving(FeedConsumer(prefix, deliver), nursery)
            self._serving.append(serving)
            try:
                if self._leading:
                    self._start_delivery(serving)
                await trio.sleep_forever()
            finally:
                self._serving.remove(serving)

    def add_owners(self, owners: Mapping[str, QueueOwner]) -> None:
        """Adds or replaces the owners of kinds of queues, under any unique names. Every node must call it.

        A queue without an owner has no limit.
        """
        self._owners.update(owners)
        if self._limiter is not None:
            self._limiter.check_soon()

    def find_owner(self, subscriber: str) -> QueueOwner | None:
        """Returns the owner of a subscriber's queue, if it has one."""
        return next((owner for owner in self._owners.values() if owner.owns(subscriber)), None)

    def limit(self, drives: Sequence[DriveStatus]) -> int:
        """Returns the number of bytes that the queues may take on each drive, given the drives' statuses."""
        return queue_limit(self._layout(), drives, self._settings)

    @property
    def led_share(self) -> float:
        """The share of a common limit that a consumer on this node may use: 1 if the node delivers, or else 0."""
        return 1.0 if self._leading else 0.0

    async def run(self) -> None:
        """Runs until cancelled. It accesses no drive unless that drive has changes."""
        watch = ActivityWatch(self._activity)
        try:
            async with trio.open_nursery() as nursery:
                while True:
                    has_changes = self._review(nursery)
                    if not has_changes:
                        await watch.rest()
                    await trio.sleep(self._settings.review_seconds)
        finally:
            self._resign()
            self._collector = None

    def _own_outboxes(self, partition: PartitionId) -> dict[int, Outbox]:
        """Returns the outboxes of this node's voting drives of a partition, by their rank among all voting drives.

        The ranks begin at another position in each partition, which spreads the leaders over the nodes.
        """
        members = self._registers.members_of(partition)
        own = self._own()
        if not members.readers:  # a forced recovery has replaced all drives of the partition
            return {}
        partition_index = partition >> INDEX_SHIFT
        first = partition_index % len(members.readers)
        drives = [
            members.drives[position]
            for position in (*members.readers[first:], *members.readers[:first])
        ]
        voting = (own.get(drive.drive_id) for drive in drives if drive.state in VOTING)
        return {
            rank: drive.outbox
            for rank, drive in enumerate(voting)
            if drive is not None and drive.outbox is not None
        }

    def _rank_outboxes(self) -> dict[Outbox, dict[PartitionId, int]]:
        """Returns this node's outboxes, each with its rank in each of its partitions."""
        layout = self._layout()
        ranks = dict[Outbox, dict[PartitionId, int]]()
        held = (
            partition.id for drive in self._own() for partition, _ in layout.positions_of(drive)
        )
        for partition in dict.fromkeys(held):
            for rank, outbox in self._own_outboxes(partition).items():
                ranks.setdefault(outbox, {})[partition] = rank
        return ranks

    def _review(self, nursery: trio.Nursery) -> bool:
        """Takes up or gives up the lead of partitions, and has the outboxes searched for changes that were missed.

        This node leads a partition if it has the voting drive of rank 0 in it. See `_own_outboxes` for the ranks.
        Returns whether any outbox may hold changes.
        """
        ranks = self._rank_outboxes()
        if ranks and self._collector is None:
            self._collector = ChangeCollector(self._registers, self._settings)
            nursery.start_soon(
                partial(keep_running, self._collector.run, task="changes", emit=self._emit)
            )
        led_before = self._leading
        led = {
            partition: outbox
            for outbox, partition_ranks in ranks.items()
            for partition, rank in partition_ranks.items()
            if rank == 0
        }
        if led != led_before:
            self._resign()
            if led:
                self._lead(led)
                self._start_limiter(nursery)
        now = trio.current_time()
        for outbox, partition_ranks in ranks.items():
            newly_led = [
                partition
                for partition in partition_ranks
                if led.get(partition) is outbox and led_before.get(partition) is not outbox
            ]
            self._search_if_due(outbox, partition_ranks, newly_led, now)
        return not all(outbox.is_empty for outbox in ranks)

    def _search_if_due(
        self,
        outbox: Outbox,
        ranks: Mapping[PartitionId, int],
        newly_led: Sequence[PartitionId],
        now: float,
    ) -> None:
        """Has an outbox searched at once for a new leader, and otherwise periodically for overdue changes.

        A drive of a higher rank waits longer before it takes up a change, so that usually only one node does.
        """
        assert self._collector is not None
        settings = self._settings
        ages = {
            partition: settings.overdue_seconds + rank * settings.standby_seconds
            for partition, rank in ranks.items()
        }
        if outbox.is_empty:
            self._searched_at[outbox] = now
        elif newly_led:
            self._collector.search(outbox, dict.fromkeys(newly_led, 0))
        elif now >= self._searched_at.get(outbox, -math.inf) + min(ages.values()) / 2:
            self._searched_at[outbox] = now
            self._collector.search(outbox, ages)

    def _lead(self, outboxes: dict[PartitionId, Outbox]) -> None:
        """Becomes the leader of these partitions, listens to their outboxes, and starts all deliveries."""
        self._leading = outboxes
        for outbox in outboxes.values():
            outbox.on_chosen = partial(self._on_chosen, outbox)
        for serving in self._serving:
            self._start_delivery(serving)

    def _resign(self) -> None:
        """Gives up the lead of all partitions, and stops the limiter and the deliveries."""
        self._leading = {}
        if self._limiter is not None:
            self._limiter = None
            self._limiter_scope.cancel()
        for serving in self._serving:
            if serving.delivery is not None:
                serving.delivery.stop()
                serving.delivery = None

    def _start_limiter(self, nursery: trio.Nursery) -> None:
        """Starts the task that keeps the queues within their limit, until `_resign` cancels it."""

        async def find_limit() -> int:
            return self.limit(await self._drive_statuses())

        async def run() -> None:
            with scope:
                await keep_running(limiter.run, task="limit of the queues", emit=self._emit)

        limiter = QueueLimiter(
            registers=self._registers,
            layout=self._layout,
            find_limit=find_limit,
            find_owner=self.find_owner,
            emit=self._emit,
        )
        scope = trio.CancelScope()
        self._limiter = limiter
        self._limiter_scope = scope
        if self._owners:
            limiter.check_soon()
        nursery.start_soon(run)

    def _is_leader(self, row: RowKey) -> bool:
        """Returns whether this node has the first voting drive of a row's partition, by the drives' present states."""
        ranks = self._own_outboxes(partition_of(self._layout().mask, row))
        return 0 in ranks

    def _start_delivery(self, serving: _Serving) -> None:
        serving.delivery = QueueDelivery(
            self._registers,
            serving.consumer,
            self._settings,
            self._emit,
            self._is_leader,
        )
        serving.nursery.start_soon(serving.delivery.run)

    def _on_chosen(
        self, outbox: Outbox, partition: PartitionId, row: RowKey, chosen: Register
    ) -> None:
        """Handles the report of a local drive that a state is chosen, if that drive leads the row's partition.

        A record with changes goes to the collector. A new segment of a queue goes to the limiter and to the deliveries.
        """
        if self._leading.get(partition) is not outbox:
            return
        assert self._collector is not None
        assert self._limiter is not None
        if chosen.state.changes:
            self._collector.add_chosen(row, chosen)
        elif is_segment(row) and chosen.state.live is not None:
            body = chosen.state.live.body
            self._limiter.add_segment(body.size if body is not None else 0)
            for serving in self._serving:
                assert serving.delivery is not None
                serving.delivery.add_segment(row, is_deferred=is_deferred(chosen.state.live))

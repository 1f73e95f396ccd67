"""The change feed of a storage process, and its interface for extensions. See docs/extending.md."""

from collections.abc import Awaitable, Callable, Mapping, Sequence
from functools import partial

import attrs
import trio

from cluster.base.ids import DriveId, RowKey
from cluster.base.supervision import Emit, keep_running
from cluster.drives.drive import VOTING, DriveStatus
from cluster.drives.hosted_drive import HostedDrive
from cluster.drives.rows.queues.outbox import Outbox
from cluster.feed.collector import ChangeCollector
from cluster.feed.delivery import FeedConsumer, SetDelivery
from cluster.feed.limit import QueueLimiter, QueueOwner, queue_limits
from cluster.feed.model import Deliver, FeedSettings
from cluster.feed.queues import is_deferred
from cluster.feed.subscribers import SubscriberQueues
from cluster.layout.document import Layout
from cluster.metadata.table import Table
from cluster.register.keys import is_segment
from cluster.register.records import Register


@attrs.define(eq=False)
class _Serving:
    """A consumer, and its deliveries for the sets that this node leads."""

    consumer: FeedConsumer
    nursery: trio.Nursery
    deliveries: dict[int, SetDelivery] = attrs.field(factory=dict)


class ChangeFeed(SubscriberQueues):
    """Collects changes while `run` is running, and delivers them to the consumers that `serve` has registered.

    Each set has a leader that does both. Nodes determine it from their own view of the drives, so for a moment there
    may be none, which delays changes, or two, which duplicates them.
    """

    def __init__(
        self,
        table: Table,
        layout: Callable[[], Layout],
        own: Callable[[], Mapping[DriveId, HostedDrive]],
        drive_statuses: Callable[[], Awaitable[Sequence[DriveStatus]]],
        emit: Emit,
        settings: FeedSettings | None = None,
    ) -> None:
        super().__init__(table, layout)
        self._own, self._drive_statuses, self._emit = own, drive_statuses, emit
        self._settings = settings if settings is not None else FeedSettings()
        self._collectors: dict[int, ChangeCollector] = {}
        self._leading: dict[int, Outbox] = {}  # of the first voting drive, if this node has it
        self._serving: list[_Serving] = []
        self._owners: dict[str, QueueOwner] = {}
        self._limiters: dict[int, tuple[QueueLimiter, trio.CancelScope]] = {}  # of the led sets

    @property
    def max_queue_bytes(self) -> int:
        """See FeedSettings."""
        return self._settings.max_queue_bytes

    async def serve(self, prefix: str, deliver: Deliver) -> None:
        """Delivers the changes of the subscribers whose names start with `prefix`, until cancelled.

        Every node must call it, because each delivers only for the sets that it leads. `deliver` is called concurrently
        for different subscribers and sets, and is cancelled if the node ceases to lead the set. If it raises an
        unexpected error, that is logged and treated like SubscriberUnavailableError.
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
        """The fraction of the cluster's sets that this node leads, by which a consumer can divide a common limit."""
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

    def _own_outboxes(self, set_id: int) -> dict[int, Outbox]:
        """Returns the outboxes of this node's voting drives of a set, by their rank among all voting drives.

        The ranks begin at another position in each set, which spreads the sets over the nodes.
        """
        members, own = self._table.members_of(set_id), self._own()
        if not members.readers:  # a forced recovery has replaced all drives of the set
            return {}
        first = set_id % len(members.readers)
        drives = [members.drives[at] for at in (*members.readers[first:], *members.readers[:first])]
        voting = (own.get(drive.drive_id) for drive in drives if drive.state in VOTING)
        return {
            rank: drive.outbox
            for rank, drive in enumerate(voting)
            if drive is not None and drive.outbox is not None
        }

    def _review(self, set_id: int, nursery: trio.Nursery) -> None:
        outboxes, settings = self._own_outboxes(set_id), self._settings
        if outboxes and set_id not in self._collectors:
            collector = self._collectors[set_id] = ChangeCollector(self._table, set_id, settings)
            nursery.start_soon(
                partial(keep_running, collector.run, task="changes", emit=self._emit)
            )
        is_new_leader = outboxes.get(0) is not self._leading.get(set_id)
        if is_new_leader:
            self._resign(set_id)
            if 0 in outboxes:
                self._lead(set_id, outboxes[0])
                self._start_limiter(set_id, nursery)
        now = trio.current_time()
        for rank, outbox in outboxes.items():
            seconds = settings.overdue_seconds + rank * settings.standby_seconds
            if outbox.is_empty:
                outbox.searched_at = now
            elif is_new_leader and not rank:
                self._collectors[set_id].search(outbox, 0)
            elif now >= outbox.searched_at + seconds / 2:
                outbox.searched_at = now
                self._collectors[set_id].search(outbox, seconds)

    def _lead(self, set_id: int, outbox: Outbox) -> None:
        self._leading[set_id] = outbox
        outbox.on_chosen = partial(self._on_chosen, set_id)
        for serving in self._serving:
            self._start_delivery(serving, set_id)

    def _resign(self, set_id: int) -> None:
        if set_id in self._leading:
            self._leading.pop(set_id).on_chosen = None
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
            table=self._table,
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
            self._table,
            set_id,
            serving.consumer,
            self._settings,
            self._emit,
            lambda: 0 in self._own_outboxes(set_id),
        )
        serving.nursery.start_soon(delivery.run)

    def _on_chosen(self, set_id: int, row: RowKey, chosen: Register) -> None:
        if chosen.state.changes:
            self._collectors[set_id].add_chosen(row, chosen)
        elif is_segment(row) and chosen.state.live is not None:
            body = chosen.state.live.body
            self._limiters[set_id][0].add_segment(body.size if body is not None else 0)
            for serving in self._serving:
                serving.deliveries[set_id].add_segment(
                    row, is_deferred=is_deferred(chosen.state.live)
                )

"""Reads and changes the queues of subscribers in all sets, from any process."""

from collections.abc import Callable, Sequence

from cluster.base.ids import RowKey
from cluster.feed.backlog import read_backlog_of
from cluster.feed.model import Deliver, FeedBacklog, ObjectChange
from cluster.feed.queues import ChangeQueue, in_order
from cluster.layout.document import Layout
from cluster.metadata.register_client import RegisterClient


class SubscriberQueues:
    """The part of the change feed that needs no drives of its own."""

    def __init__(self, registers: RegisterClient, layout: Callable[[], Layout]) -> None:
        self._registers = registers
        self._layout = layout

    async def backlog(self, prefix: str) -> FeedBacklog:
        """Returns the backlogs, in the whole cluster, of the subscribers whose names start with `prefix`.

        In each set it costs three rounds, and one for each queue that is not empty. Raises ClusterError.
        """
        while True:
            set_ids = self._set_ids()
            backlog = await read_backlog_of(self._registers, set_ids, prefix)
            if self._set_ids() == set_ids:  # otherwise the replies have revealed a new set
                return backlog

    async def enqueue(
        self, subscriber: str, changes: Sequence[ObjectChange], placement_sets: Sequence[int] = ()
    ) -> None:
        """Durably adds changes to a subscriber's queue. After a ClusterError, some of them may have been added.

        With the `placement_sets` of their bucket, they join the other changes of their keys in the same set.
        """
        if changes:
            set_ids = placement_sets or self._set_ids()
            await ChangeQueue(self._registers, set_ids[0], subscriber).append(changes)

    async def peek(self, subscriber: str, limit: int) -> list[ObjectChange]:
        """Returns up to `limit` of the oldest changes in a subscriber's queue. Raises ClusterError."""
        found: list[ObjectChange] = []
        for set_id in self._set_ids():
            queue = ChangeQueue(self._registers, set_id, subscriber)
            count = len(found)
            cursor: RowKey | None = queue.start
            while cursor is not None and len(found) < count + limit:
                segments, cursor = await queue.read(cursor)
                found += in_order(segments)
        return sorted(found, key=lambda change: (change.time_ms, change.sequencer))[:limit]

    async def drain(self, subscriber: str, deliver: Deliver) -> None:
        """Offers each change in a queue to `deliver` once, even if it is served.

        Raises the errors of `deliver`, and ClusterError.
        """
        for set_id in self._set_ids():
            queue = ChangeQueue(self._registers, set_id, subscriber)
            cursor: RowKey | None = queue.start
            while cursor is not None:
                segments, cursor = await queue.read(cursor)
                if changes := in_order(segments):
                    left = set(await deliver(subscriber, changes))
                    changed = [one for one in segments if not left.issuperset(one.changes)]
                    await queue.settle(changed, left)

    def _set_ids(self) -> tuple[int, ...]:
        """Returns the sets that can have changes. An unused set may be removed, so it must get no queue."""
        return self._layout().used_sets

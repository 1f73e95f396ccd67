"""Reads and changes the queues of subscribers, from any process."""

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

        It costs three rounds, and one for each queue that is not empty. Raises ClusterError.
        """
        return await read_backlog_of(self._registers, prefix)

    async def enqueue(self, subscriber: str, changes: Sequence[ObjectChange]) -> None:
        """Durably adds changes to a subscriber's queue. After a ClusterError, some of them may have been added."""
        if changes:
            await ChangeQueue(self._registers, subscriber).append(changes)

    async def peek(self, subscriber: str, limit: int) -> list[ObjectChange]:
        """Returns up to `limit` of the oldest changes in a subscriber's queue. Raises ClusterError."""
        changes: list[ObjectChange] = []
        queue = ChangeQueue(self._registers, subscriber)
        cursor: RowKey | None = queue.start
        while cursor is not None and len(changes) < limit:
            segments, cursor = await queue.read(cursor)
            changes += in_order(segments)
        return sorted(changes, key=lambda change: (change.time_ms, change.sequencer))[:limit]

    async def drain(self, subscriber: str, deliver: Deliver) -> None:
        """Offers each change in a queue to `deliver` once, and removes those that it has processed.

        A regular delivery may be serving the queue at the same time. Raises the errors of `deliver`, and ClusterError.
        """
        queue = ChangeQueue(self._registers, subscriber)
        cursor: RowKey | None = queue.start
        while cursor is not None:
            segments, cursor = await queue.read(cursor)
            if changes := in_order(segments):
                left = set(await deliver(subscriber, changes))
                # A segment of which nothing was processed stays as it is.
                changed = [segment for segment in segments if not left.issuperset(segment.changes)]
                await queue.settle(changed, left)

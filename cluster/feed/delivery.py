"""Offers the changes in the queues to their consumer, with one task for each queue that is not empty."""

import math
from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from itertools import count

import attrs
import trio

from cluster.base.errors import ClusterError
from cluster.base.ids import RowKey
from cluster.base.meters import CounterMeter, HistogramMeter
from cluster.base.supervision import Emit, run_isolated
from cluster.feed.model import Deliver, FeedSettings, ObjectChange, SubscriberUnavailableError
from cluster.feed.queues import ChangeQueue, QueueSegment, first_segments, in_order
from cluster.metadata.register_client import RegisterClient
from cluster.register.keys import segment_subscriber

_OFFERED = CounterMeter(
    "feed_offered_changes_total",
    "The changes that were offered to consumers of the change feed, by outcome: done, deferred or unavailable.",
    "consumer",
    "outcome",
)
_LAG_SECONDS = HistogramMeter(
    "feed_lag_seconds",
    "The time from the oldest write in a batch until its consumer has processed it.",
    "consumer",
    bounds=(0.05, 0.25, 0.5, 1, 2.5, 10, 60, 600, 3600, 86400),
)


@attrs.frozen
class FeedConsumer:
    """The function that processes the changes of all subscribers whose names start with `prefix`."""

    prefix: str
    deliver: Deliver


@attrs.define
class _Progress:
    """Where the unprocessed segments of a queue may begin.

    One cursor skips deferred segments, so that they delay no others. A second one makes rounds of retries.
    """

    fresh: RowKey | None = None
    retry: RowKey | None = None  # in the current round
    next_round: RowKey | None = None
    next_round_at: float = math.inf
    rounds: int = 0
    woken: trio.Event = attrs.field(factory=trio.Event)


def _earlier(row: RowKey | None, other: RowKey | None) -> RowKey | None:
    return other if row is None else row if other is None else min(row, other)


class QueueDelivery:
    """Delivers the changes to one consumer, from `run` until `stop`.

    It serves the queues for whose rows `is_leader` returns True.
    """

    def __init__(
        self,
        registers: RegisterClient,
        consumer: FeedConsumer,
        settings: FeedSettings,
        emit: Emit,
        is_leader: Callable[[RowKey], bool],
    ) -> None:
        self._registers = registers
        self._consumer = consumer
        self._settings = settings
        self._emit = emit
        self._is_leader = is_leader
        self._label = consumer.prefix.rstrip(":")
        self._queues: dict[str, _Progress] = {}
        self._nursery: trio.Nursery | None = None
        self._scope = trio.CancelScope()
        self._is_used = trio.Event()

    async def run(self) -> None:
        """Runs until `stop` is called."""
        with self._scope:
            async with trio.open_nursery() as nursery:
                self._nursery = nursery
                try:
                    await self._watch_queues()
                finally:
                    self._nursery = None

    def stop(self) -> None:
        """Cancels all deliveries, whose changes stay in their queues."""
        self._scope.cancel()

    async def _watch_queues(self) -> None:
        """Finds the queues that are not empty: at once, and rarely from the first segment on.

        `add_segment` normally tells of every segment, but the leader's drive can miss one until its next repair.
        """
        while True:
            for row in await self._find_queues():
                self.add_segment(row, is_deferred=False)
                self.add_segment(row, is_deferred=True)
            await self._is_used.wait()
            await trio.sleep(self._settings.rescan_seconds)

    async def _find_queues(self) -> Sequence[RowKey]:
        while True:
            try:
                return await first_segments(self._registers)
            except ClusterError:
                await trio.sleep(self._settings.review_seconds)

    def add_segment(self, row: RowKey, *, is_deferred: bool) -> None:
        """Takes note of a segment that has been written, of any subscriber."""
        subscriber = segment_subscriber(row)
        if self._nursery is None or not subscriber.startswith(self._consumer.prefix):
            return  # without a nursery, `run` has yet to find the queues
        self._is_used.set()
        progress = self._queues.get(subscriber)
        if progress is None:
            if not self._is_leader(row):
                return
            progress = self._queues[subscriber] = _Progress()
            queue = ChangeQueue(self._registers, subscriber)
            self._nursery.start_soon(self._serve, queue, progress)
        if is_deferred:
            self._defer(progress, row)
        else:
            progress.fresh = _earlier(progress.fresh, row)
        progress.woken.set()

    def _defer(self, progress: _Progress, row: RowKey) -> None:
        if progress.next_round is None:
            progress.next_round_at = trio.current_time() + self._delay(progress.rounds)
        progress.next_round = _earlier(progress.next_round, row)

    def _delay(self, failures: int) -> float:
        settings = self._settings
        return min(
            settings.first_retry_seconds * 2.0 ** min(failures, 32), settings.last_retry_seconds
        )

    async def _serve(self, queue: ChangeQueue, progress: _Progress) -> None:
        """Alternates between batches of deferred and of fresh segments, until there are none of either."""
        while progress.fresh or progress.retry or progress.next_round:
            if progress.retry is None and trio.current_time() >= progress.next_round_at:
                progress.retry = progress.next_round
                progress.next_round = None
                progress.next_round_at = math.inf
                progress.rounds = progress.rounds + 1
            if progress.retry is not None:
                progress.retry = await self._persist(queue, progress, progress.retry, is_retry=True)
            if progress.fresh is not None:
                start = progress.fresh
                progress.fresh = None
                following = await self._persist(queue, progress, start, is_retry=False)
                progress.fresh = _earlier(progress.fresh, following)
            elif progress.retry is None and progress.next_round is not None:
                progress.woken = trio.Event()
                with trio.move_on_at(progress.next_round_at):
                    await progress.woken.wait()
            if progress.retry is None and progress.next_round is None:
                progress.rounds = 0
        del self._queues[queue.subscriber]

    async def _persist(
        self, queue: ChangeQueue, progress: _Progress, start: RowKey, *, is_retry: bool
    ) -> RowKey | None:
        """Offers one batch until the subscriber takes it, and returns where to continue."""
        done: list[RowKey | None] = []

        async def attempt() -> None:
            with suppress(ClusterError, SubscriberUnavailableError):
                segments, following = await queue.read(start, skips_deferred=not is_retry)
                if self._is_leader(queue.first_row):
                    await self._offer(queue, progress, segments)
                    done.append(following)

        for failures in count():
            await run_isolated(attempt, task=f"delivery to {queue.subscriber}", emit=self._emit)
            if done:
                break
            await trio.sleep(self._delay(failures))
        return done[0]

    async def _offer(
        self, queue: ChangeQueue, progress: _Progress, segments: Sequence[QueueSegment]
    ) -> None:
        changes = in_order(segments)
        left = set(await self._deliver(queue.subscriber, changes)) if changes else set()
        await queue.settle(segments, left)
        for segment in segments:
            if not segment.changes or (left and not left.isdisjoint(segment.changes)):
                self._defer(progress, segment.row)

    async def _deliver(
        self, subscriber: str, changes: Sequence[ObjectChange]
    ) -> Collection[ObjectChange]:
        try:
            left = await self._consumer.deliver(subscriber, changes)
        except SubscriberUnavailableError:
            _OFFERED.add(len(changes), (self._label, "unavailable"))
            raise
        if left:
            _OFFERED.add(len(left), (self._label, "deferred"))
        if len(left) < len(changes):
            _OFFERED.add(len(changes) - len(left), (self._label, "done"))
            lag_ms = self._registers.wall_ms() - min(change.time_ms for change in changes)
            _LAG_SECONDS.observe(max(lag_ms, 0) / 1000, (self._label,))
        return left

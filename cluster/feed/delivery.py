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
    """Where the unprocessed segments of a queue may begin. Each cursor is None if it has nothing to do.

    A segment is fresh until it is first offered, and deferred if the consumer has then left some of its changes. One
    cursor skips deferred segments, so that they delay no others. A second one retries them in rounds.
    """

    fresh: RowKey | None = None  # the first segment that has not been offered
    retry: RowKey | None = None  # where the current round of retries continues
    next_round: RowKey | None = None  # the first segment that waits for the next round
    next_round_at: float = math.inf
    rounds: int = 0  # since nothing was deferred; the delay doubles with each
    woken: trio.Event = attrs.field(factory=trio.Event)


def _earlier(row: RowKey | None, other: RowKey | None) -> RowKey | None:
    """Returns the lower of two cursors, ignoring one that is None."""
    if row is None:
        return other
    if other is None:
        return row
    return min(row, other)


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
        """Looks for queues that are not empty, at the start and then every `rescan_seconds`. Runs until cancelled.

        `add_segment` normally tells of every segment, but the leader's drive can miss one until its next repair. The
        search is not repeated until the consumer has had a segment, so that an unused feed costs nothing.
        """
        while True:
            for segment in await self._find_first_segments():
                # A queue has one cursor for fresh segments, and one for those that the consumer has deferred (see
                # _Progress). It may hold either kind, so both cursors start at its first segment.
                self.add_segment(segment, is_deferred=False)
                self.add_segment(segment, is_deferred=True)
            await self._is_used.wait()
            await trio.sleep(self._settings.rescan_seconds)

    async def _find_first_segments(self) -> Sequence[RowKey]:
        """Returns the first segment of each queue, and retries for as long as the drives do not answer."""
        while True:
            try:
                return await first_segments(self._registers)
            except ClusterError:
                await trio.sleep(self._settings.review_seconds)

    def add_segment(self, row: RowKey, *, is_deferred: bool) -> None:
        """Makes sure that a new segment is offered, if it is for this consumer and this node leads its queue.

        It moves a cursor of the queue back to the segment, and starts the task of that queue if it has none.
        """
        subscriber = segment_subscriber(row)
        if self._nursery is None or not subscriber.startswith(self._consumer.prefix):
            return  # without a nursery, `run` has yet to find the queues
        self._is_used.set()
        progress = self._queues.get(subscriber)
        if progress is None:
            if not self._is_leader(row):
                return
            progress = _Progress()
            self._queues[subscriber] = progress
            queue = ChangeQueue(self._registers, subscriber)
            self._nursery.start_soon(self._serve, queue, progress)
        if is_deferred:
            self._defer(progress, row)
        else:
            progress.fresh = _earlier(progress.fresh, row)
        progress.woken.set()

    def _defer(self, progress: _Progress, row: RowKey) -> None:
        """Includes a segment in the next round of retries, and schedules that round if it is the first."""
        if progress.next_round is None:
            progress.next_round_at = trio.current_time() + self._delay(progress.rounds)
        progress.next_round = _earlier(progress.next_round, row)

    def _delay(self, failures: int) -> float:
        """Returns the seconds to wait after so many consecutive failures, which double up to a limit."""
        settings = self._settings
        return min(
            settings.first_retry_seconds * 2.0 ** min(failures, 32), settings.last_retry_seconds
        )

    async def _serve(self, queue: ChangeQueue, progress: _Progress) -> None:
        """Alternates between batches of deferred and of fresh segments, until there are none of either."""
        while progress.fresh or progress.retry or progress.next_round:
            is_round_due = progress.retry is None and trio.current_time() >= progress.next_round_at
            if is_round_due:
                progress.retry = progress.next_round
                progress.next_round = None
                progress.next_round_at = math.inf
                progress.rounds += 1
            if progress.retry is not None:
                progress.retry = await self._deliver_batch(
                    queue, progress, progress.retry, is_retry=True
                )
            if progress.fresh is not None:
                start = progress.fresh
                progress.fresh = None
                following = await self._deliver_batch(queue, progress, start, is_retry=False)
                # `add_segment` may have set the cursor again during the delivery.
                progress.fresh = _earlier(progress.fresh, following)
            elif progress.retry is None and progress.next_round is not None:
                # Only deferred segments are left. Wait for their round, or for a new segment.
                progress.woken = trio.Event()
                with trio.move_on_at(progress.next_round_at):
                    await progress.woken.wait()
            if progress.retry is None and progress.next_round is None:
                progress.rounds = 0
        del self._queues[queue.subscriber]

    async def _deliver_batch(
        self, queue: ChangeQueue, progress: _Progress, start: RowKey, *, is_retry: bool
    ) -> RowKey | None:
        """Reads one batch of segments from `start` on, and offers it, again and again until the subscriber answers.

        Only a retry includes deferred segments. Returns the row at which to continue, or None at the end of the queue.
        """
        following: RowKey | None = None
        is_done = False

        async def attempt() -> None:
            nonlocal following, is_done
            with suppress(ClusterError, SubscriberUnavailableError):
                segments, following = await queue.read(start, skips_deferred=not is_retry)
                if self._is_leader(queue.first_row):
                    await self._offer(queue, progress, segments)
                    is_done = True

        for failures in count():
            await run_isolated(attempt, task=f"delivery to {queue.subscriber}", emit=self._emit)
            if is_done:
                break
            await trio.sleep(self._delay(failures))
        return following

    async def _offer(
        self, queue: ChangeQueue, progress: _Progress, segments: Sequence[QueueSegment]
    ) -> None:
        """Passes the changes of segments to the consumer, removes those that it has processed, and defers the rest."""
        changes = in_order(segments)
        left = set(await self._deliver(queue.subscriber, changes)) if changes else set()
        await queue.settle(segments, left)
        for segment in segments:
            is_unreadable = not segment.changes
            has_changes_left = bool(left) and not left.isdisjoint(segment.changes)
            if is_unreadable or has_changes_left:
                self._defer(progress, segment.row)

    async def _deliver(
        self, subscriber: str, changes: Sequence[ObjectChange]
    ) -> Collection[ObjectChange]:
        """Calls the consumer, updates the meters, and returns the changes that it has not processed."""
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

"""Keeps the queues within a limit, so that a subscriber that is down cannot fill the drives (ADR 45).

The queues share one limit. Above it, the oldest changes of the largest queue *overflow*: they are passed to
the owner of the queue, counted in a system document, and then removed (I23).
"""

from collections.abc import Awaitable, Callable, Mapping, Sequence

import attrs
import msgspec
import trio

from cluster.base.errors import ClusterError
from cluster.base.meters import CounterMeter
from cluster.base.supervision import Emit
from cluster.drives.drive import DriveStatus
from cluster.drives.shared_space import divide_shared_space
from cluster.feed.model import FeedSettings, ObjectChange
from cluster.feed.queues import ChangeQueue, QueueSegment, in_order
from cluster.feed.sizes import SEGMENT_BYTES, QueueSize, measure_queues
from cluster.layout.document import Layout
from cluster.metadata.document import Document
from cluster.metadata.register_client import RegisterClient

_TRIMMED_TO = 0.8  # of the limit, so that changes overflow in few, large batches
_BATCH_CHANGES = 4096
# The bounds on the number of bytes that are queued between two measurements.
_LEAST_STEP = 64 << 10
_MOST_STEP = 16 << 20
_RETRY_SECONDS = 10.0
_REMEMBERED_QUEUES = 1000
_OVERFLOWED = CounterMeter(
    "feed_overflowed_changes_total",
    "The changes that this node has removed from queues at their limit. Notifications are lost, replication "
    "catches up.",
    "consumer",
)


@attrs.frozen(kw_only=True)
class QueueOwner:
    """What an extension says about one kind of queue.

    Attributes:
        owns: Returns whether a subscriber is of this kind.
        describe: Returns a name for operators, such as "target hook", for each subscriber that is still in use. It may
            raise ClusterError.
        advice: The command that shows why such a queue is not emptied.
        on_overflow: Gets the changes that are about to be removed. If it raises ClusterError, they stay for now. If it
            is None, these queues have no limit.
        is_lossless: Whether `on_overflow` makes up for the changes, so that the subscriber misses nothing.
    """

    owns: Callable[[str], bool]
    describe: Callable[[Sequence[str]], Awaitable[Mapping[str, str]]]
    advice: str
    on_overflow: Callable[[str, Sequence[ObjectChange]], Awaitable[None]] | None = None
    is_lossless: bool = False


class Overflow(msgspec.Struct, frozen=True, array_like=True):
    """How many changes of a queue have overflowed, and when that last happened.

    A change may be counted twice after a failure, or although it was delivered at the same moment.
    """

    changes: int = 0
    last_ms: int = 0


class QueueOverflowed(msgspec.Struct, frozen=True, kw_only=True):
    """Event: the oldest changes of a queue were removed, because the queues had reached their limit."""

    queue: str
    set: int = 0  # reserved
    changes: int
    are_lost: bool


_decoder = msgspec.msgpack.Decoder(dict[str, Overflow])


def overflow_counts(registers: RegisterClient) -> Document[dict[str, Overflow]]:
    """Returns the system document that counts overflowed changes by subscriber."""
    return Document(registers, b"feed-overflow", _decoder, {})


def queue_limit(layout: Layout, drives: Sequence[DriveStatus], settings: FeedSettings) -> int:
    """Returns how many bytes the queues may take on each drive. Pure."""
    holders = {ref.drive for ref in layout.holders}
    limits = [
        int(status.usage.total * settings.max_queue_ratio)
        for status in divide_shared_space([status for status in drives if status.drive in holders])
        if status.usage is not None and status.usage.total
    ]
    return min([settings.max_queue_bytes, *limits])


@attrs.define(kw_only=True)
class QueueLimiter:
    """Enforces the limit while `run` is running. It reads nothing unless the queues grow.

    Attributes:
        find_limit: Returns the limit in bytes.
        find_owner: Returns the owner of a subscriber's queue, if it has one.
    """

    registers: RegisterClient
    layout: Callable[[], Layout]
    find_limit: Callable[[], Awaitable[int]]
    find_owner: Callable[[str], QueueOwner | None]
    emit: Emit
    _bytes_until_due: int = attrs.field(init=False, default=0)
    _is_due: trio.Event = attrs.field(init=False, factory=trio.Event)

    def add_segment(self, size: int) -> None:
        """Takes note of a segment that has been written, whose changes have `size` bytes."""
        self._bytes_until_due -= size + SEGMENT_BYTES
        if self._bytes_until_due <= 0:
            self._is_due.set()

    def check_soon(self) -> None:
        """Requests a measurement, because the queues or their limit may have changed unnoticed."""
        self._is_due.set()

    async def run(self) -> None:
        """Measures the queues whenever they may have grown by half of the way to their limit. Runs until cancelled."""
        while True:
            await self._is_due.wait()
            self._is_due = trio.Event()
            self._bytes_until_due = _LEAST_STEP
            try:
                headroom = await self._enforce()
            except ClusterError:
                self._is_due.set()
                await trio.sleep(_RETRY_SECONDS)
                continue
            # The least step was granted above, so that the segments written during the measurement count against it.
            step = min(headroom // 2, _MOST_STEP)
            self._bytes_until_due += max(step - _LEAST_STEP, 0)

    async def _enforce(self) -> int:
        """Trims the queues if they exceed their limit, and returns by how many bytes they may then grow."""
        measured = await measure_queues(self.registers)
        sizes = {name: size for name, size in measured.items() if self._is_limited(name)}
        if not sizes:
            return 0
        limit = await self.find_limit()
        total = sum(size.bytes for size in sizes.values())
        if total <= limit:
            return limit - total
        target = int(limit * _TRIMMED_TO)
        for name, changes in plan_overflow(sizes, target).items():
            await self._trim(name, changes)
        return limit - target

    def _is_limited(self, subscriber: str) -> bool:
        """Returns whether a queue has an owner that allows its changes to overflow."""
        owner = self.find_owner(subscriber)
        return owner is not None and owner.on_overflow is not None

    async def _trim(self, subscriber: str, wanted: int) -> None:
        """Removes the oldest segments of a queue until `wanted` changes are gone."""
        queue = ChangeQueue(self.registers, subscriber)
        owner = self.find_owner(subscriber)
        assert owner is not None and owner.on_overflow is not None  # noqa: PT018
        start = queue.start
        while wanted > 0:
            segments, following = await queue.read(start, least=min(wanted, _BATCH_CHANGES))
            if changes := in_order(segments):
                await owner.on_overflow(subscriber, changes)
                await self._remove(queue, segments, len(changes), are_lost=not owner.is_lossless)
            if following is None:
                return
            start = following
            wanted -= len(changes)

    async def _remove(
        self, queue: ChangeQueue, segments: Sequence[QueueSegment], count: int, *, are_lost: bool
    ) -> None:
        """Counts and reports the `count` changes of these segments as overflowed, and then deletes the segments."""
        name = queue.subscriber
        now_ms = self.registers.wall_ms()

        def add(old: dict[str, Overflow]) -> dict[str, Overflow]:
            earlier = old.get(name, Overflow())
            new = old | {name: Overflow(earlier.changes + count, now_ms)}
            oldest_first = sorted(new, key=lambda subscriber: new[subscriber].last_ms)
            return {
                subscriber: new[subscriber] for subscriber in oldest_first[-_REMEMBERED_QUEUES:]
            }

        await overflow_counts(self.registers).update(add)
        _OVERFLOWED.add(count, (name.partition(":")[0],))
        self.emit(QueueOverflowed(queue=name, changes=count, are_lost=are_lost))
        await queue.settle(segments, ())


def plan_overflow(sizes: Mapping[str, QueueSize], target: int) -> dict[str, int]:
    """Returns how many changes each queue must lose, so that all together have `target` bytes. Pure.

    The shares are max-min fair: a queue that is smaller than an equal share of what is left loses nothing.
    """
    plan = dict[str, int]()
    left = target
    smallest_first = sorted(sizes, key=lambda name: sizes[name].bytes)
    for done, name in enumerate(smallest_first):
        size = sizes[name]
        equal_share = left // (len(sizes) - done)
        kept = min(size.bytes, equal_share)
        left -= kept
        if kept < size.bytes:
            plan[name] = size.changes - size.changes * kept // size.bytes
    return plan

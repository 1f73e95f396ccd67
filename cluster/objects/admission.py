"""Admission control for uploads: a process works on as many as it can finish soon, and the others wait (ADR 103).

Each running upload is charged for the bytes that its client sends at a time, so slow clients keep nobody waiting.
The limit of the charges follows the rate at which the drives have lately stored data (Little's law). The queue is
served by self-clocked fair queueing (Golestani, 1994): small uploads overtake large ones, but only for some time.
"""

import bisect
import math
from collections.abc import Callable
from operator import attrgetter
from typing import Self

import attrs
import trio

from cluster.base.errors import OverloadedError
from cluster.base.estimates import DecayingSum
from cluster.base.meters import GaugeMeter
from cluster.base.path_sizes import SMALL_WORK

MAX_WAITING = 1024
# An upload that has not begun by then is refused, before its client gives up. The AWS SDKs wait for 60 seconds.
MAX_WAIT_SECONDS = 50.0
_REFUSING_SECONDS = 40.0  # while some upload has waited for so long, new ones are refused at once
_OVERTAKEN_SECONDS = 10.0  # after this wait, smaller uploads no longer overtake a large one
_WORK_SECONDS = 2.0  # the admitted bytes should take about this long to store
_LEAST_SHARE = 1 / 5  # of the highest limit, which applies to an idle or a very slow store
# On a full link every client seems slow. It counts in full if its shards are in transit for this share of the time.
_BUSY_SHARE = 1 / 4
_SLOW_SHARE = 1 / 8  # of a full charge; an upload that needs less is never made to wait again
_WEIGH_SECONDS = 0.25
_MAX_DISCOUNT = 128
_SMALL_BYTES = 8 << 20  # the highest limit for small bodies
# A long upload lets others run after this much, so that they need not wait for its end.
_SLICE_BYTES, _SLICE_SECONDS = 16 << 20, 5.0

_WAITING = GaugeMeter("uploads_waiting", "Uploads that wait because the node is at its capacity.")


@attrs.define(eq=False)
class Ticket:
    """The state of one upload in its UploadQueue. Charges are in bytes."""

    queue: "UploadQueue"
    size: int = 0  # its charge if the client is fast
    charge: int = 0  # 0 while it waits
    least: int = 0  # its lowest charge in this slice
    was_slow: bool = False
    slice_bytes: int = 0  # what is left of the slice
    slice_ends_at: float = 0.0
    _busy_seconds: Callable[[], float] = lambda: 0.0
    _read_at: float = 0.0
    _reading: float = 0.0  # of `_busy_seconds`
    _busy: float = 0.0  # this and the next are sums that decay over _WORK_SECONDS
    _elapsed: float = _WEIGH_SECONDS

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.queue.release(self)

    def follow(self, busy_seconds: Callable[[], float]) -> None:
        """Sets the source of the total time that the drives have spent on the upload."""
        self._busy_seconds = busy_seconds
        self.skip()

    def skip(self) -> None:
        """Leaves the time since the last call of `weigh` out of the measurement."""
        self._read_at, self._reading = trio.current_time(), self._busy_seconds()

    def weigh(self) -> int:
        """Returns the least charge, which grows with the share of the time in which the drives work for the upload."""
        since, before = self._read_at, self._reading
        self.skip()
        kept = math.exp((since - self._read_at) / _WORK_SECONDS)
        self._busy = kept * self._busy + max(0.0, self._reading - before)
        self._elapsed = kept * self._elapsed + self._read_at - since
        weight = min(1.0, self._busy / self._elapsed / _BUSY_SHARE)
        return int(self.size * weight) if weight > _SLOW_SHARE else 0


@attrs.define(eq=False)
class _Waiter:
    ticket: Ticket
    size: int
    finish: int  # its virtual time
    admitted: trio.Event = attrs.field(factory=trio.Event)


class UploadQueue:
    """A queue of uploads. Their charges are limited to at most `most` bytes."""

    def __init__(self, most: int) -> None:
        self._most = most
        self._charged = 0
        self._served = DecayingSum(_WORK_SECONDS)  # bytes
        self._queue: list[_Waiter] = []  # by virtual time
        self._since: dict[_Waiter, float] = {}  # the same waiters, oldest first
        self._virtual_time = 0
        # Divides the first charge of a new upload. It grows while clients prove slow, so a crowd passes quickly.
        self._discount = 1
        self._arrivals: dict[Ticket, float] = {}  # of the uploads that have yet to begin, in order

    @property
    def waiting(self) -> int:
        """The number of uploads in the queue."""
        return len(self._queue)

    def check(self) -> None:
        """Raises OverloadedError if the queue is too long for another upload."""
        if self._arrivals:
            waited = trio.current_time() - next(iter(self._arrivals.values()))
            if self.waiting >= MAX_WAITING or waited >= _REFUSING_SECONDS:
                raise self._refuse()

    def open_ticket(self) -> Ticket:
        """Returns the ticket of a new upload. It makes room for others at the end of its `with` block."""
        return Ticket(self)

    async def admit(self, ticket: Ticket, size: int) -> None:
        """Waits until an upload may begin, with `size` bytes at a time. Raises OverloadedError."""
        ticket.size = size
        if not self._queue and self._fits(size):
            self._discount = 1
            self._begin_slice(ticket, size)
            return
        if self.waiting >= MAX_WAITING:
            raise self._refuse()
        self._arrivals[ticket] = trio.current_time()
        try:
            with trio.move_on_after(MAX_WAIT_SECONDS):
                await self._wait(ticket, size, self._virtual_time + size)
                return
        finally:
            del self._arrivals[ticket]
        raise self._refuse()

    async def resume(self, ticket: Ticket, size: int, *, is_last: bool) -> None:
        """Waits until an admitted upload may receive its next `size` bytes, which is 0 for a slow client.

        It is never refused. The last bytes do not go to the back of the queue, because their client may have sent them
        and expects an answer. An upload whose client has only seemed slow waits for room ahead of all others.
        The caller must hold no buffer.
        """
        charge = min(ticket.size, max(size, ticket.weigh()))
        if not charge and not ticket.was_slow:
            ticket.was_slow, self._discount = True, min(2 * self._discount, _MAX_DISCOUNT)
        elif charge == ticket.size:
            self._discount = 1
        is_over = ticket.slice_bytes <= 0 or trio.current_time() >= ticket.slice_ends_at
        has_room = self._fits(charge - ticket.charge)
        is_fast = charge > _SLOW_SHARE * ticket.size
        if is_fast and charge > 2 * ticket.least and not has_room:
            await self._wait(ticket, charge, self._virtual_time)
        elif is_fast and is_over and not is_last and (self._queue or not has_room):
            await self._wait(ticket, charge, self._virtual_time + charge)
        else:
            self._set_charge(ticket, charge)
        ticket.slice_bytes -= size

    def reweigh(self, ticket: Ticket) -> float:
        """Lowers the charge of an upload that waits for its client. Returns the seconds until that is due again."""
        self._set_charge(ticket, min(ticket.charge, ticket.weigh()))
        return _WEIGH_SECONDS if ticket.charge else math.inf

    def release(self, ticket: Ticket) -> None:
        """Removes the charge of an upload until it resumes."""
        self._set_charge(ticket, 0)

    def note_served(self, size: int) -> None:
        """Records that `size` bytes of some upload have been written, which raises the limit."""
        self._served.add(size, trio.current_time())
        self._admit_waiting()

    def _fits(self, size: int) -> bool:
        total = self._charged + size
        if not self._charged or total <= _LEAST_SHARE * self._most:
            return True
        return total <= min(self._served.read(trio.current_time()), self._most)

    async def _wait(self, ticket: Ticket, size: int, finish: int) -> None:
        waiter = _Waiter(ticket, size, finish)
        bisect.insort(self._queue, waiter, key=attrgetter("finish"))
        self._since[waiter] = trio.current_time()
        self._set_charge(ticket, 0)
        _WAITING.add(1)
        try:
            await waiter.admitted.wait()
        finally:
            _WAITING.add(-1)
            if not waiter.admitted.is_set():
                self._remove(waiter)

    def _remove(self, waiter: _Waiter) -> None:
        self._queue.remove(waiter)
        del self._since[waiter]

    def _set_charge(self, ticket: Ticket, size: int) -> None:
        self._charged += size - ticket.charge
        ticket.charge, ticket.least = size, min(size, ticket.least)
        self._admit_waiting()

    def _admit_waiting(self) -> None:
        while self._queue:
            oldest, since = next(iter(self._since.items()))
            is_overdue = trio.current_time() - since >= _OVERTAKEN_SECONDS
            waiter = oldest if is_overdue else self._queue[0]
            size = waiter.size // (self._discount if waiter.ticket in self._arrivals else 1)
            if not self._fits(size):
                break
            self._virtual_time = self._queue[0].finish
            self._remove(waiter)
            self._begin_slice(waiter.ticket, size)
            waiter.admitted.set()

    def _begin_slice(self, ticket: Ticket, size: int) -> None:
        self._charged += size
        ticket.charge, ticket.least, ticket.slice_bytes = size, size, _SLICE_BYTES
        ticket.slice_ends_at = trio.current_time() + _SLICE_SECONDS
        ticket.skip()

    def _refuse(self) -> OverloadedError:
        return OverloadedError(f"{self.waiting} uploads are waiting for this node")


class UploadQueues:
    """The queues of a process whose buffers hold `most` bytes of uploads.

    Bodies of up to 64 KiB have their own, so that a lock file or a manifest never waits behind bulk uploads.
    """

    def __init__(self, most: int) -> None:
        self.large, self.small = UploadQueue(most), UploadQueue(_SMALL_BYTES)

    @property
    def waiting(self) -> int:
        """The number of uploads in both queues."""
        return self.large.waiting + self.small.waiting

    def queue_for(self, size: int | None) -> UploadQueue:
        """Returns the queue for a body of `size` bytes, which is None if unknown."""
        return self.large if size is None or size > SMALL_WORK else self.small

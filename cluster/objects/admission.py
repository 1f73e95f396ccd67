"""What the uploads of a process may hold, and when they must wait (ADR 103).

An upload is charged for its incomplete stripe, and for the buffers with which the drives are working. It costs nothing
else while it waits for its client. The limit of those buffers follows the rate at which the drives have lately stored
data (Little's law), so that a process works on no more than it can finish soon.
"""

import math
from functools import partial
from typing import Self

import trio

from cluster.base.capacity import memory_share
from cluster.base.errors import OverloadedError
from cluster.base.estimates import DecayingSum
from cluster.base.fair_budget import MAX_WAIT_SECONDS, MAX_WAITING_KEYS, FairBudget, fixed_budget
from cluster.base.meters import GaugeMeter
from cluster.base.path_sizes import SMALL_WORK
from cluster.base.requesters import Requester, current_requester
from cluster.objects.buffers import BufferPool, Lease

_WORK_SECONDS = 2.0  # the admitted bytes should take about this long to store
_LEAST_SHARE = 0.3  # of the highest limit, which applies to an idle or a very slow store
_LEAST_INCOMPLETE_SHARE = 1 / 4  # of the pool's size
_SMALL_BYTES = 8 << 20  # the highest limit for small bodies
# An upload that has begun goes ahead of its client's other uploads for this much, so that it ends soon.
_TURN_BYTES = 16 << 20
_TURN_SECONDS = 5.0
# An upload counts with a whole chunk if the drives have needed so long for its last buffer. On a full link every client
# is slow, and many transfers of a few stripes each would only lose each other's packets.
_BUSY_SECONDS = 0.05
# A connection to a peer has 1,024 streams. The rest is left to reads, and to bodies that are written at once.
_STREAMS = 896
# In the buffer pool, all uploads count as two keys of one bucket, and so they always leave room for downloads.
_LARGE_UPLOADS = Requester("uploads", key=b"large")
_SMALL_UPLOADS = Requester("uploads", key=b"small")

_WAITING = GaugeMeter("uploads_waiting", "Uploads that wait because the node is at its capacity.")


class _WorkBudget(FairBudget):
    """A budget for the bytes with which the drives are working. Its limit follows their recent throughput."""

    def __init__(self, max_bytes: int, pool_requester: Requester) -> None:
        super().__init__(self._find_limit)
        self.pool_requester = pool_requester
        self._max_bytes = max_bytes
        self._stored = DecayingSum(_WORK_SECONDS)

    def note_stored(self, size: int) -> None:
        """Records that the drives have stored `size` bytes, which raises the limit and may admit waiting uploads."""
        self._stored.add(size, trio.current_time())
        self.grant_waiting()

    def _find_limit(self) -> int:
        """Returns about as many bytes as were stored in the last _WORK_SECONDS, within fixed bounds."""
        stored = self._stored.read(trio.current_time())
        min_bytes = _LEAST_SHARE * self._max_bytes
        return int(min(self._max_bytes, max(stored, min_bytes)))


class UploadBudgets:
    """The budgets of all uploads of a process.

    Incomplete stripes may take as many bytes again as the pool has, or less in a node with little memory. Bodies of up
    to 64 KiB have their own budget of work, so that a lock file or a manifest never waits behind bulk uploads.
    """

    def __init__(self, pool: BufferPool) -> None:
        self.pool = pool
        self.incomplete_bytes = int(pool.budget * max(_LEAST_INCOMPLETE_SHARE, memory_share()))
        self.incomplete = fixed_budget(self.incomplete_bytes)
        self.streams = fixed_budget(_STREAMS)
        self.waiting = 0  # uploads that wait for a turn
        self._large = _WorkBudget(pool.budget * 2 // 3, _LARGE_UPLOADS)  # parity needs the rest
        self._small = _WorkBudget(_SMALL_BYTES, _SMALL_UPLOADS)

    def open_ticket(self, size: int | None) -> Ticket:
        """Returns the ticket for the current requester's upload of `size` bytes, which is None if unknown."""
        is_small = size is not None and size <= SMALL_WORK
        return Ticket(self, self._small if is_small else self._large)


class Ticket:
    """The shares of the budgets that one upload holds. The end of its `with` block releases all but its leases.

    An upload begins with its first lease. Until then it waits for at most MAX_WAIT_SECONDS in all, and the methods that
    wait can raise OverloadedError. Afterwards it waits without a limit, so that no work is wasted.

    A lease also starts a turn, unless one is running. During its turn, which ends after _TURN_BYTES or _TURN_SECONDS,
    the upload goes ahead of the other waiting uploads of its client.
    """

    def __init__(self, budgets: UploadBudgets, work: _WorkBudget) -> None:
        self._budgets = budgets
        self._work = work
        self._requester = current_requester()
        self._held: dict[FairBudget, int] = {}
        self._patience_seconds = MAX_WAIT_SECONDS  # how much longer it may wait
        self._turn_bytes = 0  # what is left of the current turn
        self._turn_ends_at = 0.0
        self.are_drives_busy = False

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        for budget, size in self._held.items():
            budget.release(self._requester, size)

    async def hold_incomplete(self, size: int, whole: int) -> None:
        """Waits until the upload may hold `size` bytes outside a lease, and releases what it holds beyond that.

        `whole` is the amount that it is collecting, usually a stripe. Once half of the budget is used, the upload must
        take all of that at once. Otherwise the budget could fill up with stripes of which none can be completed.
        """
        budget = self._budgets.incomplete
        held = self._held.get(budget, 0)
        if budget.used - held + size > self._budgets.incomplete_bytes // 2:
            size = whole
        if size > held:
            await self._acquire(budget, size - held)
        else:
            budget.release(self._requester, held - size)
        self._held[budget] = size

    def release_incomplete(self) -> None:
        """Records that all bytes that have arrived are in a lease."""
        budget = self._budgets.incomplete
        budget.release(self._requester, self._held.pop(budget, 0))

    def hold_streams(self, count: int) -> None:
        """Takes `count` streams to each peer for the rest of the upload, or raises OverloadedError.

        It does not wait, because slow clients may keep their streams for hours.
        """
        budget = self._budgets.streams
        if budget not in self._held:
            if not budget.try_acquire(self._requester, count):
                raise OverloadedError("too many long uploads are under way")
            self._held[budget] = count

    async def admit_inline(self, size: int) -> None:
        """Waits until the drives may work on a body of `size` bytes that needs no buffer."""
        await self._acquire(self._work, size)
        self._held[self._work] = size

    async def lease(self, size: int, beside: int, *, charge: int) -> Lease:
        """Returns a buffer of `size` bytes for data, with `beside` further bytes for parity.

        It first waits until the drives may work on another `charge` bytes, and then for the memory. Both are given back
        when the last holder releases the lease.
        """
        work = self._work
        pool = self._budgets.pool
        had_turn = self._has_turn
        await self._acquire(work, charge)
        try:
            await pool.reserve(work.pool_requester, size + beside, seconds=self._patience_seconds)
        except BaseException:
            work.release(self._requester, charge)
            raise
        self._patience_seconds = math.inf
        if not had_turn:
            self._turn_bytes = _TURN_BYTES
            self._turn_ends_at = trio.current_time() + _TURN_SECONDS
        self._turn_bytes -= size
        return Lease(pool, size, beside, partial(self._end_lease, size + beside, charge))

    def note_stored(self, size: int, seconds: float = 0.0) -> None:
        """Records that the drives have written `size` bytes of the body in `seconds`, which raises the limit."""
        self.are_drives_busy = seconds > _BUSY_SECONDS
        self._work.note_stored(size)

    @property
    def _has_turn(self) -> bool:
        return self._turn_bytes > 0 and trio.current_time() < self._turn_ends_at

    def _end_lease(self, reserved: int, charge: int) -> None:
        self._budgets.pool.unreserve(self._work.pool_requester, reserved)
        self._work.release(self._requester, charge)

    async def _acquire(self, budget: FairBudget, size: int) -> None:
        """Takes `size` bytes from a budget, and waits for them if necessary. See the class for the limits."""
        if self._has_turn:
            await budget.acquire(self._requester, size, goes_first=True)
            return
        if budget.try_acquire(self._requester, size):
            return
        # A client that has many uploads waiting already gets no further ones, but those that have begun go on.
        queues = (self._budgets.incomplete, self._work)
        waiting_keys = sum(queue.count_waiting(self._requester) for queue in queues)
        has_begun = self._patience_seconds == math.inf
        if not has_begun and waiting_keys >= MAX_WAITING_KEYS:
            raise OverloadedError(f"{waiting_keys} uploads of this client are waiting")
        began = trio.current_time()
        self._budgets.waiting += 1
        _WAITING.add(1)
        try:
            await budget.acquire(self._requester, size, seconds=self._patience_seconds)
        finally:
            self._budgets.waiting -= 1
            _WAITING.add(-1)
        self._patience_seconds = max(0.0, self._patience_seconds - (trio.current_time() - began))

"""Memory for object data: a pool of buffers with a fixed budget, which requesters share fairly (ADR 103).

Memory that is only waiting for a slow download can be reclaimed for other requests.
"""

import math
import mmap
from collections.abc import Callable
from contextlib import suppress

import trio

from cluster.base.fair_budget import fixed_budget
from cluster.base.path_sizes import SMALL_WORK
from cluster.base.requesters import Requester
from cluster.base.supervision import Background

_HUGE_PAGE = 2 * 1024 * 1024

_Offer = tuple[float, Callable[[], None]]  # `since` and `free`; see BufferPool.offer


class BufferPool:
    """A pool of byte buffers whose total size never exceeds `budget` bytes.

    Released buffers are kept for reuse. They take at most half of the budget, and only the part of it that is not
    reserved, apart from a buffer that is about to be reused.
    """

    def __init__(self, budget: int, nursery: Background) -> None:
        self.budget = budget
        self._nursery = nursery
        self._reserved = fixed_budget(budget)
        self._free: dict[int, list[memoryview]] = {}  # by size, least recently used first
        self._kept = 0  # total bytes in `_free`
        self._offers: dict[object, _Offer] = {}  # by holder, oldest first
        self._is_reclaiming = False
        self._changed = trio.Event()  # wakes `_reclaim`

    @property
    def used(self) -> int:
        """The number of bytes that are reserved."""
        return self._reserved.used

    def is_short(self, requester: Requester) -> bool:
        """Returns whether the requester's client is already waiting for memory."""
        return self._reserved.count_waiting(requester) > 0

    async def reserve(self, requester: Requester, size: int, *, seconds: float = math.inf) -> None:
        """Waits until `size` bytes are reserved, without allocating a buffer. Raises as FairBudget.acquire does.

        To avoid a deadlock, the caller must hold no memory that it releases only after this wait.
        """
        assert size <= self.budget
        if self.try_reserve(requester, size):
            return
        if not self._is_reclaiming:
            self._is_reclaiming = True
            self._nursery.start_soon(self._reclaim)
        try:
            await self._reserved.acquire(requester, size, seconds=seconds)
        finally:
            if not self._reserved.has_waiters:
                self._changed.set()
        self._make_room(size)

    def try_reserve(self, requester: Requester, size: int) -> bool:
        """Reserves `size` bytes if that needs no wait. It never reclaims offered memory."""
        is_reserved = self._reserved.try_acquire(requester, size)
        if is_reserved:
            self._make_room(size)
        return is_reserved

    def unreserve(self, requester: Requester, size: int) -> None:
        """Returns `size` reserved bytes to the budget."""
        self._reserved.release(requester, size)

    def take_buffer(self, size: int) -> memoryview:
        """Returns a buffer with arbitrary content. The caller must have reserved `size` bytes."""
        kept = self._free.get(size)
        if not kept:
            return _make_buffer(size)
        self._kept -= size
        buffer = kept.pop()
        if not kept:
            del self._free[size]
        return buffer

    def recycle(self, buffer: memoryview) -> None:
        """Keeps a buffer for reuse if it fits into the unreserved part of the budget."""
        size = len(buffer)
        self._free[size] = [*self._free.pop(size, ()), buffer]  # moves the size to the end
        self._kept += size
        self._drop_free(min(self.budget // 2, self.budget - self.used))

    def drop_free_buffers(self) -> None:
        """Drops all buffers that were kept for later requests."""
        self._drop_free(0)

    def offer(self, holder: object, free: Callable[[], None], *, since: float = 0.0) -> None:
        """Allows the pool to reclaim a holder's memory when another request needs it.

        The holder must call `withdraw` before it uses the memory again.

        Args:
            holder: Identifies the offer.
            free: Releases the memory. The pool calls it at most once.
            since: The Trio time from which the memory may be reclaimed.
        """
        self._offers[holder] = since, free
        self._changed.set()

    def withdraw(self, holder: object) -> None:
        """Cancels the holder's offer, if it has one."""
        self._offers.pop(holder, None)

    def _make_room(self, size: int) -> None:
        """Drops the free buffers that exceed the budget after a reservation, except one that it can use."""
        reusable = size if size in self._free else 0
        self._drop_free(self.budget - self.used + reusable)

    def _drop_free(self, most: int) -> None:
        """Drops free buffers, least recently used size first, until at most `most` bytes remain."""
        while self._kept > most:
            size = next(iter(self._free))
            self._kept -= size
            _free_pages(self._free[size].pop())
            if not self._free[size]:
                del self._free[size]

    async def _reclaim(self) -> None:
        """Takes up offers for as long as requests wait."""
        while self._reserved.has_waiters:
            self._changed = trio.Event()
            retry_at = self._free_oldest()
            if retry_at is not None:
                with trio.move_on_at(retry_at):
                    await self._changed.wait()
        self._is_reclaiming = False

    def _free_oldest(self) -> float | None:
        """Reclaims the oldest offer that is due and returns None, or returns the time at which to try again."""
        now = trio.current_time()
        retry_at = math.inf
        for holder, (since, free) in self._offers.items():
            if since <= now:
                del self._offers[holder]
                free()
                return None
            retry_at = min(retry_at, since)
        return retry_at


def _make_buffer(size: int) -> memoryview:
    """Allocates a buffer. Large buffers are page-aligned, as direct I/O requires.

    They are mapped lazily, with 2 MiB huge pages if the kernel provides them. With ordinary pages, the page faults take
    longer than filling the buffer.
    """
    if size <= SMALL_WORK or (size < _HUGE_PAGE and size % mmap.PAGESIZE):
        return memoryview(bytearray(size))
    memory = mmap.mmap(-1, size, flags=mmap.MAP_PRIVATE | mmap.MAP_ANONYMOUS)
    with suppress(OSError):
        memory.madvise(mmap.MADV_HUGEPAGE)
    return memoryview(memory)


def _free_pages(buffer: memoryview) -> None:
    """Returns the pages of a mapped buffer to the kernel.

    Dropping the buffer is not enough, because a request that waits for its next buffer may still refer to its last.
    """
    if isinstance(buffer.obj, mmap.mmap):
        with suppress(OSError):
            buffer.obj.madvise(mmap.MADV_DONTNEED)


class Lease:
    """A reference-counted `buffer` of `size` bytes, with `beside` extra bytes. Its creator is the first holder.

    The creator must have reserved the memory. When the last holder is gone, `unreserve` is called, and the memory
    returns to the pool.
    """

    __slots__ = ("_holders", "_memory", "_pool", "_reusable", "_unreserve", "beside", "buffer")

    def __init__(
        self, pool: BufferPool, size: int, beside: int, unreserve: Callable[[], None]
    ) -> None:
        self._pool = pool
        self._unreserve = unreserve
        self._memory = pool.take_buffer(size + beside)
        self._holders = 1
        self._reusable = True
        self.buffer = self._memory[:size]
        self.beside = self._memory[size:]

    def hold(self) -> None:
        """Adds a holder."""
        self._holders += 1

    def release(self) -> None:
        """Removes a holder."""
        self._holders -= 1
        if not self._holders:
            self._unreserve()
            if self._reusable:
                self._pool.recycle(self._memory)

    def abandon(self) -> None:
        """Removes a holder that may still read the buffer, such as a hung write. The buffer is never reused."""
        self._reusable = False
        self.release()

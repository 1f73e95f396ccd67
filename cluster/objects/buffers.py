"""Memory for object data: a buffer pool with a fixed budget, and a limit on the share that one client may hold.

Requests for memory are served first come, first served, except that clients and background work take turns (ADR 106).
Memory that is only waiting for a slow client can be reclaimed for other requests.
"""

import math
import mmap
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from contextvars import ContextVar

import attrs
import trio

from cluster.base.path_sizes import SMALL_WORK

_HUGE_PAGE = 2 * 1024 * 1024

_Offer = tuple[float, Callable[[], None]]  # `since` and `free`; see BufferPool.offer
_IS_BACKGROUND = ContextVar("is_background", default=False)


@contextmanager
def as_background_work() -> Iterator[None]:
    """Lets the block, and the tasks that it starts, wait for memory behind one client instead of all."""
    token = _IS_BACKGROUND.set(True)
    try:
        yield
    finally:
        _IS_BACKGROUND.reset(token)


class BufferPool:
    """A pool of byte buffers whose total size never exceeds `budget` bytes.

    Released buffers are kept for reuse. They take at most half of the budget, and only the part of it that is not
    reserved, apart from a buffer that is about to be reused.
    """

    def __init__(self, budget: int) -> None:
        self._left = budget
        self._budget = budget
        # Only the first waiter of each kind enters `_queue`.
        self._clients, self._background = trio.StrictFIFOLock(), trio.StrictFIFOLock()
        self._queue = trio.StrictFIFOLock()  # its holder is served next
        self._changed = trio.Event()
        self._free: dict[int, list[memoryview]] = {}  # by size, least recently used first
        self._kept = 0  # total bytes in `_free`
        self._offers: dict[object, _Offer] = {}  # by holder, oldest first

    @property
    def used(self) -> int:
        """The number of bytes that are reserved."""
        return self._budget - self._left

    @property
    def is_short(self) -> bool:
        """Whether any request is waiting for memory."""
        return self._clients.locked() or self._background.locked()

    async def lease(self, size: int, beside: int = 0) -> "Lease":
        """Waits for a buffer of `size` bytes, followed by `beside` extra bytes (`Lease.beside`).

        To avoid a deadlock, the caller must hold no other memory of the pool while it waits.
        """
        await self._reserve(size + beside, size + beside)
        return Lease(self, self.take_buffer(size + beside), size)

    def try_lease(self, size: int, beside: int = 0) -> "Lease | None":
        """Like `lease`, but returns None if the memory is not available at once or other requests are waiting."""
        taken = self._try_reserve(size + beside, size + beside)
        return Lease(self, self.take_buffer(size + beside), size) if taken else None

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

    def recycle(self, buffer: memoryview) -> None:
        """Keeps a buffer for reuse if it fits into the unreserved part of the budget."""
        size = len(buffer)
        self._free[size] = [*self._free.pop(size, ()), buffer]  # moves the size to the end
        self._kept += size
        self._drop_free(min(self._budget // 2, self._left))

    def drop_free_buffers(self) -> None:
        """Drops all buffers that were kept for later requests."""
        self._drop_free(0)

    def _drop_free(self, most: int) -> None:
        """Drops free buffers, least recently used size first, until at most `most` bytes remain."""
        while self._kept > most:
            size = next(iter(self._free))
            self._kept -= size
            self._free[size].pop()
            if not self._free[size]:
                del self._free[size]

    async def reserve(self, size: int) -> None:
        """Waits until `size` bytes of the budget are reserved, without allocating a buffer."""
        await self._reserve(size, 0)

    async def _reserve(self, size: int, reused: int) -> None:
        assert size <= self._budget
        if self._try_reserve(size, reused):
            return
        async with self._background if _IS_BACKGROUND.get() else self._clients, self._queue:
            while size > self._left:
                self._changed = trio.Event()
                retry_at = self._free_oldest()
                if retry_at is not None:
                    with trio.move_on_at(retry_at):
                        await self._changed.wait()
            self._spend(size, reused)

    def try_reserve(self, size: int) -> bool:
        """Reserves `size` bytes if they are free and no request is waiting. Never reclaims offered memory."""
        if self.is_short or size > self._left:
            return False
        self._spend(size, 0)
        return True

    def _try_reserve(self, size: int, reused: int) -> bool:
        """Reserves `size` bytes without waiting, and reclaims offered memory if necessary."""
        if self.is_short:
            return False
        while size > self._left:
            if self._free_oldest() is not None:
                return False
        self._spend(size, reused)
        return True

    def _free_oldest(self) -> float | None:
        """Reclaims the oldest offer that is due and returns None, or returns the time at which to try again."""
        now, retry_at = trio.current_time(), math.inf
        for holder, (since, free) in self._offers.items():
            if since <= now:
                del self._offers[holder]
                free()
                return None
            retry_at = min(retry_at, since)
        return retry_at

    def unreserve(self, size: int) -> None:
        """Returns `size` reserved bytes to the budget."""
        self._left += size
        assert self._left <= self._budget
        self._changed.set()

    def _spend(self, size: int, reused: int) -> None:
        """Reserves `size` bytes, and drops free buffers to stay within the budget.

        A free buffer of `reused` bytes may remain, because the caller is about to take it.
        """
        self._left -= size
        self._drop_free(self._left + reused)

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


class Lease:
    """A reference-counted buffer that returns to the pool with its last holder. Its creator is the first holder."""

    __slots__ = ("_holders", "_memory", "_pool", "_reusable", "beside", "buffer")

    def __init__(self, pool: BufferPool, memory: memoryview, size: int) -> None:
        self.buffer, self.beside = memory[:size], memory[size:]
        self._pool, self._memory = pool, memory
        self._holders, self._reusable = 1, True

    def hold(self) -> None:
        """Adds a holder."""
        self._holders += 1

    def release(self) -> None:
        """Removes a holder."""
        self._holders -= 1
        if not self._holders:
            self._pool.unreserve(len(self._memory))
            if self._reusable:
                self._pool.recycle(self._memory)

    def abandon(self) -> None:
        """Removes a holder that may still read the buffer, such as a hung write. The buffer is never reused."""
        self._reusable = False
        self.release()


@attrs.define
class ClientWindow:
    """An adaptive limit, from 1 to `most`, on the stripes that one client may hold in memory.

    The limit starts at `most`, and follows the number of stripes that the client transfers in `seconds`.
    """

    most: int
    seconds: float
    stripes: int = attrs.field(init=False)

    def __attrs_post_init__(self) -> None:
        self.stripes = self.most

    @property
    def is_full(self) -> bool:
        """Whether the client keeps up with whole chunks."""
        return self.stripes == self.most

    def start_small(self) -> None:
        """Lowers the limit to one stripe."""
        self.stripes = 1

    def update(self, moved: int, seconds: float) -> None:
        """Adjusts the limit after the client has transferred `moved` stripes in `seconds`."""
        if seconds <= self.seconds:
            self.stripes = min(self.most, 2 * self.stripes)
        else:
            self.stripes = max(1, min(self.stripes, int(moved * self.seconds / seconds)))

"""Memory for bodies: a pool of buffers under one budget, and the share of it that one client may hold.

Requests are served in the order in which they asked. Memory that waits for a slow client goes to other requests.
"""

import math
import mmap
from collections.abc import Callable
from contextlib import suppress

import attrs
import trio

from cluster.objects.settings import SMALL_WORK

_HUGE_PAGE = 2 * 1024 * 1024

_Offer = tuple[
    float, Callable[[], None]
]  # since when the memory may be taken, and the call that frees it


class BufferPool:
    """Hands out byte buffers whose sum never exceeds `budget` bytes.

    Free buffers are kept for later requests: at most half of the budget, and within it, except for the buffer that
    is being handed over.
    """

    def __init__(self, budget: int) -> None:
        self._left = budget
        self._budget = budget
        self._queue = trio.StrictFIFOLock()  # its holder is served next
        self._changed = trio.Event()
        self._free: dict[int, list[memoryview]] = {}  # by size, in the order of their last use
        self._kept = 0  # bytes of the free buffers
        # By holder, oldest first. What the first kind loses is read again; what the second loses costs redundancy.
        self._offers: tuple[dict[object, _Offer], dict[object, _Offer]] = ({}, {})

    @property
    def used(self) -> int:
        """Bytes of the budget that are taken."""
        return self._budget - self._left

    @property
    def is_short(self) -> bool:
        """Whether a request waits for memory."""
        return self._queue.locked()

    async def lease(self, size: int, beside: int = 0) -> "Lease":
        """Waits for a buffer of `size` bytes, and `beside` more behind it.

        The caller must hold no other memory meanwhile.
        """
        await self._reserve(size + beside, size + beside)
        return Lease(self, self.take_buffer(size + beside), size)

    def try_lease(self, size: int, beside: int = 0) -> "Lease | None":
        """Does the same at once; None: there is no room, or other requests wait."""
        taken = self._try_reserve(size + beside, size + beside)
        return Lease(self, self.take_buffer(size + beside), size) if taken else None

    def offer(
        self,
        holder: object,
        free: Callable[[], None],
        *,
        since: float = 0.0,
        is_costly: bool = False,
    ) -> None:
        """Offers the holder's memory, from `since` on, to requests that need it: the pool then calls `free`, once.

        Memory is costly when its content cannot be had again: the pool takes it last. Before the holder uses its memory
        again, it must `withdraw` the offer.
        """
        self._offers[is_costly][holder] = since, free
        self._changed.set()

    def withdraw(self, holder: object) -> None:
        """Ends the holder's offer, if there is one."""
        for offers in self._offers:
            offers.pop(holder, None)

    def recycle(self, buffer: memoryview) -> None:
        """Keeps a buffer for later requests, if the part of the budget that nobody uses has room for it."""
        size = len(buffer)
        self._free[size] = [
            *self._free.pop(size, ()),
            buffer,
        ]  # the size that was used last is last
        self._kept += size
        self._drop_free(min(self._budget // 2, self._left))

    def drop_free_buffers(self) -> None:
        """Drops all buffers that were kept for later requests."""
        self._drop_free(0)

    def _drop_free(self, most: int) -> None:
        """Drops free buffers until `most` bytes are left. Those of a size that nobody has used for long go first."""
        while self._kept > most:
            size = next(iter(self._free))
            self._kept -= size
            self._free[size].pop()
            if not self._free[size]:
                del self._free[size]

    async def reserve(self, size: int) -> None:
        """Takes bytes of the budget without a buffer."""
        await self._reserve(size, 0)

    async def _reserve(self, size: int, reused: int) -> None:
        assert size <= self._budget
        if self._try_reserve(size, reused):
            return
        async with self._queue:
            while size > self._left:
                self._changed = trio.Event()
                retry_at = self._free_oldest()
                if retry_at is not None:
                    with trio.move_on_at(retry_at):
                        await self._changed.wait()
            self._spend(size, reused)

    def try_reserve(self, size: int) -> bool:
        """Takes bytes of the budget if they are free and no request waits. Offered memory stays with its holders."""
        if self.is_short or size > self._left:
            return False
        self._spend(size, 0)
        return True

    def _try_reserve(self, size: int, reused: int) -> bool:
        """Takes bytes of the budget at once, if need be from holders that offer their memory."""
        if self.is_short:
            return False
        while size > self._left:
            if self._free_oldest() is not None:
                return False
        self._spend(size, reused)
        return True

    def _free_oldest(self) -> float | None:
        """Frees the memory that was offered first. Otherwise returns the time when to try again."""
        for offers in self._offers:
            for holder, (since, free) in offers.items():
                if since > trio.current_time():
                    return since
                del offers[holder]
                free()
                return None
        return math.inf

    def unreserve(self, size: int) -> None:
        """Gives bytes of the budget back."""
        self._left += size
        assert self._left <= self._budget
        self._changed.set()

    def _spend(self, size: int, reused: int) -> None:
        """Takes bytes of the budget, and drops free buffers to fit in it.

        One of `reused` bytes may stay: it is taken next.
        """
        self._left -= size
        self._drop_free(self._left + reused)

    def take_buffer(self, size: int) -> memoryview:
        """Takes a buffer for bytes of the budget that the caller has reserved. Its content is arbitrary."""
        kept = self._free.get(size)
        if not kept:
            return _make_buffer(size)
        self._kept -= size
        buffer = kept.pop()
        if not kept:
            del self._free[size]
        return buffer


def _make_buffer(size: int) -> memoryview:
    """Makes a buffer. One of many whole pages begins at a page, as reads past the page cache need it.

    A large one gets its memory when it is filled, in pages of 2 MiB where the system has them: with usual pages the
    system takes longer to find the memory than to fill it.
    """
    if size <= SMALL_WORK or (size < _HUGE_PAGE and size % mmap.PAGESIZE):
        return memoryview(bytearray(size))
    memory = mmap.mmap(-1, size, flags=mmap.MAP_PRIVATE | mmap.MAP_ANONYMOUS)
    with suppress(OSError):
        memory.madvise(mmap.MADV_HUGEPAGE)
    return memoryview(memory)


class Lease:
    """A buffer with several holders, of which its maker is the first. The pool gets it back from the last one."""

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
        """Removes a holder that may still read the buffer, as a hanging write does: no other request gets it."""
        self._reusable = False
        self.release()


@attrs.define
class ClientPace:
    """Decides how many stripes a client may hold in memory: about as many as it moves in `seconds`, 1 to `most`.

    A client gets `most` until it proves slower.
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
        """Begins with one stripe, because other requests wait for memory."""
        self.stripes = 1

    def update(self, moved: int, seconds: float) -> None:
        """Adapts to a client that has moved so many stripes in so many seconds."""
        if seconds <= self.seconds:
            self.stripes = min(self.most, 2 * self.stripes)
        else:
            self.stripes = max(1, min(self.stripes, int(moved * self.seconds / seconds)))

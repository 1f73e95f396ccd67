"""Per-key write locks within a node, because proposers that preempt each other waste round trips.

The locks are only an optimization (ADR 10). If a holder is stuck, the others continue without the lock, which is
slower but equally safe. The writers of one process form a queue, and the first writer of each process competes for a
kernel lock.
"""

import fcntl
import math
from collections import OrderedDict

import attrs
import trio
import xxhash

from cluster.base.ids import RowKey
from cluster.base.memory_files import create_memory_file

# Poll intervals for the process that is next in line, and for the others.
_NEXT_POLL_SECONDS = 0.001
_LATER_POLL_SECONDS = 0.005


class ProcessLocks:
    """One lock per register, shared by all processes that are forked after this object is created.

    The locks are POSIX record locks on an empty file, so the kernel releases those of a process that dies. Each
    register has two bytes. The second is the lock itself. The first is held by the process that is next in line, which
    keeps the holder from reacquiring the lock and starving it.
    """

    def __init__(self) -> None:
        self._file = create_memory_file("storectl-write-locks")

    def try_acquire(self, row: RowKey) -> bool:
        """Takes the lock if no other process holds it or waits for it. Returns whether it did."""
        offset = _offset_of(row)
        is_free = self._try_lock(offset, length=2)
        if is_free:
            self._unlock(offset)  # another process may now be next in line
        return is_free

    async def acquire(self, row: RowKey) -> None:
        """Waits for the lock. At most one task of a process may wait for a register, or hold its lock."""
        offset = _offset_of(row)
        while not self._try_lock(offset):  # noqa: ASYNC110 - the kernel offers only a blocking wait
            await trio.sleep(_LATER_POLL_SECONDS)
        try:
            while not self._try_lock(offset + 1):  # noqa: ASYNC110 - as above
                await trio.sleep(_NEXT_POLL_SECONDS)
        finally:
            self._unlock(offset)

    def release(self, row: RowKey) -> None:
        """Releases the lock, if this process holds it."""
        self._unlock(_offset_of(row) + 1)

    def _try_lock(self, offset: int, length: int = 1) -> bool:
        """Locks bytes of the file unless another process has locked any of them, and returns whether it did."""
        try:
            fcntl.lockf(self._file, fcntl.LOCK_EX | fcntl.LOCK_NB, length, offset)
        except BlockingIOError, PermissionError:
            return False
        return True

    def _unlock(self, offset: int) -> None:
        fcntl.lockf(self._file, fcntl.LOCK_UN, 1, offset)


def _offset_of(row: RowKey) -> int:
    """Returns where a register's two bytes are in the lock file: a multiple of 4 that is a valid signed offset."""
    return xxhash.xxh3_64_intdigest(row) >> 4 << 2


@attrs.define
class _Queue:
    """The writers of this process that wait for one register, in order. It exists for as long as the lock is held."""

    waiters: OrderedDict[trio.Event, None] = attrs.field(factory=OrderedDict)
    advanced_at: float = -math.inf  # the Trio time at which the lock last changed hands


class WriteLocks:
    """The per-key write locks of one process. `shared` extends them to the node's other processes, if it has any."""

    def __init__(self, shared: ProcessLocks | None = None) -> None:
        self._shared = shared
        self._queues: dict[RowKey, _Queue] = {}

    def try_acquire(self, row: RowKey) -> bool:
        """Takes the lock if it is free. Returns True if it did, in which case the caller must release it."""
        if row in self._queues or (self._shared is not None and not self._shared.try_acquire(row)):
            return False
        self._queues[row] = _Queue()
        return True

    async def acquire(self, row: RowKey, seconds: float) -> bool:
        """Waits for the lock, and returns whether the caller must release it.

        It gives up once the queue has not advanced for `seconds`, and the caller then writes without the lock. If it
        was first in this process and only waited for another process, the result is still True, so that it passes its
        turn on.
        """
        is_first = trio.Event()
        if row in self._queues:
            self._queues[row].waiters[is_first] = None
        else:
            self._queues[row] = _Queue()
            is_first.set()
        queue = self._queues[row]
        since = trio.current_time()
        try:
            while True:
                with trio.move_on_at(since + seconds) as waiting:
                    await is_first.wait()
                    if self._shared is not None:
                        await self._shared.acquire(row)
                if not waiting.cancelled_caught or queue.advanced_at <= since:
                    break
                since = queue.advanced_at
        except trio.Cancelled:
            if is_first.is_set():
                self.release(row)
            raise
        finally:
            queue.waiters.pop(is_first, None)
        return is_first.is_set()

    def release(self, row: RowKey) -> None:
        """Releases the lock, and wakes the next writer of this process."""
        if self._shared is not None:
            self._shared.release(row)
        queue = self._queues[row]
        if queue.waiters:
            queue.advanced_at = trio.current_time()
            is_first, _ = queue.waiters.popitem(last=False)
            is_first.set()
        else:
            del self._queues[row]

"""Lets a hard disk work on several lookups at once, so that it can order their seeks (ADR 92).

One thread answers all lookups of an index, in order. While it is waiting for the disk, further threads run the lookups
that are queued behind it, and discard the results. It then finds their pages in the page cache.
"""

import resource
import time
from collections import OrderedDict
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import TypeVar

from cluster.base.ids import RowKey
from cluster.engine.index.group_read import Result, read_heads
from cluster.engine.index.rows import IndexReads
from cluster.engine.index.threads import ReaderThread

_T = TypeVar("_T")
PREFETCH_THREADS = 7  # at most; each is started when it is first needed
_SEEK_SECONDS = (
    0.002  # for each page; an SSD is so much faster that more threads would only cost CPU time
)
_BLOCKS_PER_PAGE = 8
_MAX_WAITING = 1024
_COLD_SECONDS = 1.0  # after the last seek


class PrefetchThreads:
    """Implements Prefetcher."""

    def __init__(self, start_thread: Callable[[], ReaderThread]) -> None:
        self._start_thread = start_thread
        self._threads: list[ReaderThread] = []
        self._idle: list[ReaderThread] = []
        self._waiting: OrderedDict[RowKey, bool] = OrderedDict()
        self._is_stopped = self.is_cold = False
        self._last_seek = 0.0

    def measure(self, work: Callable[[IndexReads], _T], index: IndexReads) -> _T:
        """See Prefetcher."""
        (begun, before), result = _sample(), work(index)
        now, blocks = _sample()
        if 0 < (blocks - before) / _BLOCKS_PER_PAGE * _SEEK_SECONDS < now - begun:
            self._last_seek = now
        self.is_cold = now < self._last_seek + _COLD_SECONDS
        return result

    def add(self, row: RowKey, *, with_body: bool) -> None:
        """See Prefetcher."""
        if self._is_stopped or len(self._waiting) >= _MAX_WAITING:
            return
        self._waiting[row] = with_body
        if not self._idle and len(self._threads) < PREFETCH_THREADS:
            with suppress(RuntimeError, MemoryError):  # the lookup does not depend on a new thread
                self._threads.append(self._start_thread())
                self._idle.append(self._threads[-1])
        if self._idle:
            self._go_on(self._idle.pop(), [])

    def discard(self, row: RowKey) -> None:
        """See Prefetcher."""
        self._waiting.pop(row, None)

    def _go_on(self, thread: ReaderThread, _: list[Result]) -> None:
        if self._waiting:
            work = partial(read_heads, dict([self._waiting.popitem(last=False)]))
            thread.begin([(partial(self.measure, work), _ignore)], partial(self._go_on, thread))
        else:
            self._idle.append(thread)

    def stop(self) -> None:
        """Asks the threads to exit, without blocking."""
        self._is_stopped = True
        self._waiting.clear()
        for thread in self._threads:
            thread.stop()

    def join(self) -> None:
        """Waits for the threads to exit. This can hang on a faulty disk."""
        for thread in self._threads:
            thread.join()


def _sample() -> tuple[float, int]:
    """Returns the time, and the blocks of 512 bytes that this thread has read from disks."""
    return time.monotonic(), resource.getrusage(resource.RUSAGE_THREAD).ru_inblock  # noqa: TID251 - not in Trio


def _ignore(_value: object, _error: str) -> None:
    pass

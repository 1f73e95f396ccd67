"""Lets a hard disk work on several lookups at once, so that it can order their seeks (ADR 92).

One thread answers all lookups of an index, in order. While it is waiting for the disk, further threads run the lookups
that are queued behind it, and discard the results. It then finds their pages in the page cache.
"""

import math
import resource
import time
from collections import OrderedDict
from collections.abc import Callable
from contextlib import suppress
from functools import partial

from cluster.base.ids import RowKey
from cluster.engine.index.group_read import Result, read_heads
from cluster.engine.index.rows import IndexReads
from cluster.engine.index.threads import ReaderThread

PREFETCH_THREADS = 7  # at most; each is started when it is first needed
# For each page. An SSD is so much faster that more threads would only cost CPU time.
_SEEK_SECONDS = 0.002
_BLOCKS_PER_PAGE = 8
_MAX_WAITING = 1024
_AVERAGED_SECONDS = 1.0
_COLD_SHARE = 1 / 3  # of the time; below it, few lookups queue behind a seek


class SeekLoad:
    """A moving average of the share of time for which lookups wait for seeks.

    One slow read says little, because on a busy machine a thread also waits for the processor after it has read from an
    SSD. Several threads may record without a lock, since a lost update only delays the estimate.
    """

    def __init__(self) -> None:
        self._share = 0.0
        self._updated = 0.0

    @property
    def is_high(self) -> bool:
        """Whether prefetching is worth its threads. This ends about a second after the last seek."""
        return self._share > _COLD_SHARE

    def record(self, begun: float, ended: float, pages: float) -> None:
        """Adds lookups that ran between two monotonic times, in seconds, and read `pages` pages from the disk."""
        share = self._share * math.exp(min(0, self._updated - ended) / _AVERAGED_SECONDS)
        if 0 < pages * _SEEK_SECONDS < ended - begun:
            share += (ended - begun) / _AVERAGED_SECONDS
        self._share = min(1, share)
        self._updated = ended


class PrefetchThreads:
    """Implements Prefetcher."""

    def __init__(self, start_thread: Callable[[], ReaderThread]) -> None:
        self._start_thread = start_thread
        self._threads: list[ReaderThread] = []
        self._idle: list[ReaderThread] = []
        self._waiting: OrderedDict[RowKey, bool] = OrderedDict()
        self._is_stopped = False
        self.is_cold = False
        self._seeks = SeekLoad()

    def measure[T](self, work: Callable[[IndexReads], T], index: IndexReads) -> T:
        """Runs lookups in a reader's thread, and updates `is_cold` by how long they have waited for the disk."""
        begun, blocks_before = _sample()
        result = work(index)
        ended, blocks = _sample()
        self._seeks.record(begun, ended, (blocks - blocks_before) / _BLOCKS_PER_PAGE)
        self.is_cold = self._seeks.is_high
        return result

    def add(self, row: RowKey, *, with_body: bool) -> None:
        """Queues a row whose pages are to be read ahead, and starts a thread for it if none is idle."""
        if self._is_stopped or len(self._waiting) >= _MAX_WAITING:
            return
        self._waiting[row] = with_body
        if not self._idle and len(self._threads) < PREFETCH_THREADS:
            with suppress(RuntimeError, MemoryError):  # the lookup does not depend on a new thread
                self._threads.append(self._start_thread())
                self._idle.append(self._threads[-1])
        if self._idle:
            self._prefetch_next(self._idle.pop(), [])

    def discard(self, row: RowKey) -> None:
        """See Prefetcher."""
        self._waiting.pop(row, None)

    def _prefetch_next(self, thread: ReaderThread, _: list[Result]) -> None:
        """Gives a thread the oldest queued row, and calls itself when that is read. Without one, the thread idles."""
        if self._waiting:
            row, with_body = self._waiting.popitem(last=False)
            work = partial(read_heads, {row: with_body})
            thread.begin(
                [(partial(self.measure, work), _ignore)], partial(self._prefetch_next, thread)
            )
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

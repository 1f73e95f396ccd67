"""The writer thread and the reader threads of an index."""

import queue
import threading
from collections.abc import Callable
from typing import Any

from cluster.base.threads import loop_calls
from cluster.engine.index.group_commit import OnCommitted
from cluster.engine.index.group_read import Deliver, Read, Result
from cluster.engine.index.reads.queries import SqlIndex
from cluster.engine.index.rows import Batch
from cluster.engine.os_errors import ErrorClass, StorageFailure, classify_error, explain_index_error
from cluster.engine.running_calls import RunningCalls

type OnError = Callable[[Exception], None]  # runs in the thread; the caller is notified too
# A thread frees its connection's page cache after being idle for this long.
_IDLE_SECONDS = 5.0
# A reader keeps a cache of up to this size, so that periodic checks do not wake a sleeping disk.
_POLLED_BYTES = 256 << 10
type _Commit = tuple[Batch, OnCommitted]


class WriterThread:
    """The thread that commits batches, in order."""

    def __init__(
        self,
        apply: Callable[[Batch], None],
        running: RunningCalls,
        on_error: OnError,
        on_idle: Callable[[], None] = lambda: None,
    ) -> None:
        """Starts the thread. `on_idle` runs in that thread and must not raise."""
        self._on_idle = on_idle
        self._apply = apply
        self._running = running
        self._on_error = on_error
        self._loop = loop_calls()
        self._queue: queue.SimpleQueue[_Commit | None] = queue.SimpleQueue()
        self._thread = threading.Thread(
            target=self._work, name="storectl-index-writer", daemon=True
        )
        self._thread.start()

    def begin(self, batch: Batch, on_committed: OnCommitted) -> None:
        """Queues a batch without blocking."""
        self._queue.put((batch, on_committed))

    def _work(self) -> None:
        """Commits the queued batches until `stop` is called, and reports each outcome to the Trio thread."""
        while (handed := _wait_for_work(self._queue, self._on_idle)) is not None:
            batch, on_committed = handed
            failure: StorageFailure | None = None
            number = self._running.begin("a commit")
            try:
                self._running.injector.check_write()
                self._apply(batch)
                batch.is_written = True
            except Exception as caught:  # noqa: BLE001 - if this thread ended, the drive would wait for ever
                failure = explain_index_error(caught, "written")
                self._on_error(caught)
            finally:
                self._running.end(number)
            self._loop.soon(on_committed, batch, failure)

    def stop(self) -> None:
        """Asks the thread to exit after the queued batches, without blocking."""
        self._queue.put(None)

    def join(self) -> None:
        """Waits for the thread to exit. This can hang on a faulty disk, so call it from a worker thread."""
        self._thread.join()


class ReaderThread:
    """A thread that runs reads, on its own connection."""

    def __init__(
        self, open_index: Callable[[], SqlIndex[Any]], running: RunningCalls, on_error: OnError
    ) -> None:
        self._open_index = open_index
        self._running = running
        self._on_error = on_error
        self._loop = loop_calls()
        self._queue: queue.SimpleQueue[tuple[list[Read], Deliver] | None] = queue.SimpleQueue()
        self._thread = threading.Thread(
            target=self._work, name="storectl-index-reader", daemon=True
        )
        self._thread.start()

    def begin(self, reads: list[Read], deliver: Deliver) -> None:
        """Queues reads without blocking."""
        self._queue.put((reads, deliver))

    def _work(self) -> None:
        """Runs the queued reads until `stop` is called. The connection is opened at the first read."""
        index: SqlIndex[Any] | None = None

        def drop_cache() -> None:
            if index is not None:
                index.drop_cache(_POLLED_BYTES)

        while (handed := _wait_for_work(self._queue, drop_cache)) is not None:
            reads, deliver = handed
            results: list[Result] = []
            for work, done in reads:
                number = self._running.begin("a read of the index")
                try:
                    if index is None:
                        index = self._open_index()
                    results.append((done, index.run(work), None, False))
                except Exception as error:  # noqa: BLE001 - as above
                    is_broken = classify_error(error) is ErrorClass.BROKEN
                    results.append((done, None, explain_index_error(error, "read"), is_broken))
                    self._on_error(error)
                finally:
                    self._running.end(number)
            self._loop.soon(deliver, results)
        if index is not None:
            index.close()

    def stop(self) -> None:
        """Asks the thread to exit after the queued reads, without blocking."""
        self._queue.put(None)

    def join(self) -> None:
        """Waits for the thread to exit. This can hang on a faulty disk, so call it from a worker thread."""
        self._thread.join()


def _wait_for_work[T](handed: queue.SimpleQueue[T], on_idle: Callable[[], None]) -> T:
    """Returns the next element of the queue, and calls `on_idle` once if it has to wait for several seconds."""
    try:
        return handed.get(timeout=_IDLE_SECONDS)
    except queue.Empty:
        on_idle()
        return handed.get()

"""Lets concurrent callers share a read without giving up linearizability (ADR 105).

A read that is already running may have missed a write that was acknowledged before the call. A caller therefore waits
for the next read, and shares it with all others that have arrived meanwhile.
"""

from collections.abc import Awaitable, Callable, Hashable

import attrs
import trio

from cluster.base.errors import ClusterError


@attrs.define
class _Series[T]:
    """The consecutive reads of one key, which are numbered from 1."""

    callers: int = 0
    begun: int = 0
    finished: int = 0  # the read that has produced `outcome`
    outcome: T | ClusterError = attrs.field(init=False)
    running: trio.Event | None = None  # is set when the current read ends

    async def run_next(self, read: Callable[[], Awaitable[T]]) -> None:
        """Runs one read. If it is cancelled, another caller takes over."""
        self.begun += 1
        ended = trio.Event()
        self.running = ended
        try:
            self.outcome = await read()
        except ClusterError as error:
            self.outcome = error
        finally:
            self.running = None
            ended.set()
        self.finished = self.begun


class SharedReads[T]:
    """The reads of one process, of which at most one runs for each key."""

    def __init__(self) -> None:
        self._series: dict[Hashable, _Series[T]] = {}

    async def run(self, key: Hashable, read: Callable[[], Awaitable[T]]) -> T:
        """Returns the result, or raises the ClusterError, of a read that began after this call.

        All callers with the same key must pass equivalent functions.
        """
        series = self._series.get(key) or self._series.setdefault(key, _Series())
        needed = series.begun + 1
        series.callers += 1
        try:
            while series.finished < needed:
                if series.running is None:
                    await series.run_next(read)
                else:
                    await series.running.wait()
        finally:
            series.callers -= 1
            if not series.callers:
                del self._series[key]
        if isinstance(series.outcome, ClusterError):
            raise series.outcome
        return series.outcome

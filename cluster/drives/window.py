"""Limits the work that is in flight, like a semaphore whose holders have weights and whose limit changes."""

from collections import OrderedDict
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager

import trio


class Window:
    """Admits work in the order of its arrival, up to a total weight of `limit()`. Heavier work runs alone."""

    def __init__(self, limit: Callable[[], float]) -> None:
        self._limit = limit
        self._held = 0
        self._queue = OrderedDict[trio.Event, int]()

    @property
    def is_in_use(self) -> bool:
        """Whether any work is in flight."""
        return self._held > 0

    @asynccontextmanager
    async def hold(self, weight: int) -> AsyncIterator[None]:
        """Waits until the work fits. It is not a checkpoint if the work fits at once."""
        admitted = trio.Event()
        self._queue[admitted] = weight
        try:
            self._admit()
            if not admitted.is_set():
                await admitted.wait()
            yield
        finally:
            if admitted.is_set():
                self._held -= weight
            else:
                del self._queue[admitted]
            self._admit()

    def _admit(self) -> None:
        """Admits the waiting work in order, for as long as it fits. Anything fits if nothing is in flight."""
        while self._queue:
            admitted, weight = next(iter(self._queue.items()))
            if self._held and self._held + weight > self._limit():
                return
            del self._queue[admitted]
            self._held += weight
            admitted.set()

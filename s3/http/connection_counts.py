"""Counts the open connections of all processes that share a listening socket, so that they can divide the clients.

The counters lie in shared memory. Each process writes only its own, so no lock is needed, and the counters of a process
that has died can simply be cleared.
"""

import copy
import mmap

_STRIDE = 3  # counters of one process
_TOTAL, _IS_ACCEPTING, _IDLE = range(_STRIDE)
_COUNTER_BYTES = 4


class ConnectionCounts:
    """One process's view of the shared counters. They must be created before the processes are forked."""

    def __init__(self, processes: int = 1) -> None:
        self._counts = memoryview(mmap.mmap(-1, processes * _STRIDE * _COUNTER_BYTES)).cast("i")
        self._own = self._counts[:_STRIDE]

    def for_process(self, number: int) -> ConnectionCounts:
        """Returns the same counters for the process with this number, from 0."""
        other = copy.copy(self)
        other._own = self._counts[number * _STRIDE : (number + 1) * _STRIDE]  # noqa: SLF001 - the same class
        return other

    def add(self, change: int) -> None:
        """Counts a connection of this process that was opened (1) or closed (-1)."""
        self._own[_TOTAL] += change

    def add_idle(self, change: int) -> None:
        """Counts a connection of this process that has become idle (1), or is no longer idle (-1)."""
        self._own[_IDLE] += change

    def clear(self) -> None:
        """Forgets all connections of this process, which has ended."""
        self._own.cast("B")[:] = bytes(self._own.nbytes)

    def set_accepting(self, *, is_accepting: bool) -> None:
        """Records whether this process accepts new connections."""
        self._own[_IS_ACCEPTING] = is_accepting

    @property
    def is_accepting(self) -> bool:
        """Whether this process accepts new connections."""
        return bool(self._own[_IS_ACCEPTING])

    @property
    def own(self) -> int:
        """The number of connections in this process."""
        return self._own[_TOTAL]

    def count_busy(self) -> int:
        """Returns the number of connections in all processes on which a request is in progress."""
        return sum(self._counts[_TOTAL::_STRIDE]) - sum(self._counts[_IDLE::_STRIDE])

    @property
    def is_above_average(self) -> bool:
        """Whether this process has more connections than the average of those that take new ones."""
        totals = self._list_accepting_totals()
        return self.own * len(totals) > sum(totals)

    def count_surplus(self) -> int:
        """Returns how many connections this process must give up to even out those that take new ones."""
        totals = self._list_accepting_totals()
        if not totals:
            return 0
        share = max(sum(totals) // len(totals), min(totals) + 1)
        return max(0, self.own - share)

    def _list_accepting_totals(self) -> list[int]:
        counts = zip(
            self._counts[_TOTAL::_STRIDE], self._counts[_IS_ACCEPTING::_STRIDE], strict=True
        )
        return [total for total, is_accepting in counts if is_accepting]

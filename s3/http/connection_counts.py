"""Counts the open connections of all processes that share a listening socket, in total and by client address.

The counters lie in shared memory. Each process writes only its own, so no lock is needed, and the counters of a process
that has died can simply be cleared.
"""

import copy
import mmap
from collections.abc import Iterator
from contextlib import contextmanager

# Addresses are hashed into this many counters, by Python's keyed hash, which forked processes inherit. Two addresses
# that collide share one limit.
_ADDRESS_SLOTS = 1 << 16
_TOTAL, _IS_ACCEPTING, _IDLE = range(_ADDRESS_SLOTS, _ADDRESS_SLOTS + 3)
_STRIDE = _ADDRESS_SLOTS + 3  # counters of one process
_COUNTER_BYTES = 4


class ConnectionCounts:
    """One process's view of the shared counters. They must be created before the processes are forked."""

    def __init__(self, processes: int = 1) -> None:
        self._counts = memoryview(mmap.mmap(-1, processes * _STRIDE * _COUNTER_BYTES)).cast("i")
        self._own = self._counts[:_STRIDE]

    def for_process(self, number: int) -> "ConnectionCounts":
        """Returns the same counters for the process with this number, from 0."""
        other = copy.copy(self)
        other._own = self._counts[number * _STRIDE : (number + 1) * _STRIDE]  # noqa: SLF001 - the same class
        return other

    def add(self, address: str, change: int) -> None:
        """Counts a connection of this process that was opened (1) or closed (-1)."""
        self._own[hash(address) % _ADDRESS_SLOTS] += change
        self._own[_TOTAL] += change

    @contextmanager
    def counting_request(self, *names: str) -> Iterator[None]:
        """Counts a request under each name during the block. The names share the counters of addresses."""
        slots = [hash(name) % _ADDRESS_SLOTS for name in names]
        for slot in slots:
            self._own[slot] += 1
        try:
            yield
        finally:
            for slot in slots:
                self._own[slot] -= 1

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

    @property
    def total(self) -> int:
        """The number of connections in all processes."""
        return sum(self._counts[_TOTAL::_STRIDE])

    def count_busy(self) -> int:
        """Returns the number of connections in all processes on which a request is in progress."""
        return self.total - sum(self._counts[_IDLE::_STRIDE])

    def of_address(self, address: str) -> int:
        """Returns the number of connections from one address in all processes, or that of requests with one name."""
        return sum(self._counts[hash(address) % _ADDRESS_SLOTS :: _STRIDE])

    @property
    def only_others_have_idle(self) -> bool:
        """Whether this process has no idle connection, but another one that takes new connections has."""
        counts = zip(
            self._counts[_IDLE::_STRIDE], self._counts[_IS_ACCEPTING::_STRIDE], strict=True
        )
        return not self._own[_IDLE] and any(idle > 0 and accepts for idle, accepts in counts)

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

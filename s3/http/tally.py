"""Counts what is open under names that clients choose."""

from collections.abc import Hashable


class Tally:
    """Counters by name. Unlike collections.Counter, it forgets a name whose count is 0, so clients cannot fill it."""

    def __init__(self) -> None:
        self._counts: dict[Hashable, int] = {}

    def __getitem__(self, name: Hashable) -> int:
        return self._counts.get(name, 0)

    def add(self, name: Hashable, change: int) -> None:
        """Changes the count of a name."""
        count = self._counts.pop(name, 0) + change
        if count:
            self._counts[name] = count

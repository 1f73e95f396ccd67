"""Remembers which keys a node has repaired lately, for the verdict of a scrub. Nothing here survives a restart."""

from collections import deque
from collections.abc import Callable

from cluster.base.ids import RowKey

_KEPT = 1000


class RecentRepairs:
    """The rows whose shards or metadata this process has restored last."""

    def __init__(self, wall_ms: Callable[[], int]) -> None:
        self._wall_ms = wall_ms
        self._repairs = deque[tuple[int, RowKey]]()
        self._complete_from_ms = wall_ms()

    def add(self, row: RowKey) -> None:
        """Records a repair, and forgets the oldest if there are too many."""
        self._repairs.append((self._wall_ms(), row))
        if len(self._repairs) > _KEPT:
            forgotten_ms, _ = self._repairs.popleft()
            self._complete_from_ms = forgotten_ms + 1

    def since(self, wall_ms: int) -> tuple[set[RowKey], bool]:
        """Returns the rows that were repaired from a time on, and whether these are all."""
        rows = {row for repaired_ms, row in self._repairs if repaired_ms >= wall_ms}
        return rows, wall_ms >= self._complete_from_ms

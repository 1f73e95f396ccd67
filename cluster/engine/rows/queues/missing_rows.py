"""The rows that a drive needs from other drives, because its copy is corrupt or it missed a chosen state.

The list is bounded and kept only in memory. Losing an entry is safe, because a corrupt row is detected again at its
next read, and other drives keep durable hints for a missed state.
"""

from collections.abc import Callable
from itertools import islice

from cluster.base.clock import Ballot
from cluster.base.ids import RowKey
from cluster.register.anti_entropy import ListMissing, MissingRow

MISSING_ROWS_KEPT = 10_000


class KnownMissingRows:
    """A FIFO queue of missing rows, each with its chosen ballot, or None if the row is corrupt."""

    def __init__(self, on_added: Callable[[], None]) -> None:
        self._on_added = on_added
        self._rows: dict[RowKey, Ballot | None] = {}

    def __len__(self) -> int:
        return len(self._rows)

    def add(self, row: RowKey, ballot: Ballot | None) -> None:
        """Records that the drive lacks the state chosen at `ballot`, or that the row is corrupt if `ballot` is None."""
        if row in self._rows:
            known = self._rows[row]
            # A newer ballot replaces an older one, and corruption takes precedence over any ballot.
            if known is not None and (ballot is None or ballot > known):
                self._rows[row] = ballot
        elif len(self._rows) < MISSING_ROWS_KEPT:
            self._rows[row] = ballot
            self._on_added()

    def drop_up_to(self, row: RowKey, ballot: Ballot) -> None:
        """Removes a row for which the drive now has an intact state at `ballot`, unless it misses a newer one."""
        if row in self._rows:
            missing = self._rows[row]
            if missing is None or missing <= ballot:
                del self._rows[row]

    def drop(self, row: RowKey) -> None:
        """Removes the entry of a deleted row."""
        self._rows.pop(row, None)

    def first(self, request: ListMissing, limit: int) -> list[MissingRow]:
        """Returns the oldest entries that the request covers.

        They move to the end of the queue, so that a row that no drive can supply does not block the others.
        """
        asked = ((row, ballot) for row, ballot in self._rows.items() if request.covers(row))
        if request.only_corrupt:
            # This request is only for display, so it leaves the order of the queue alone.
            corrupt = (MissingRow(row, None) for row, ballot in asked if ballot is None)
            return list(islice(corrupt, limit))
        oldest = list(islice(asked, limit))
        for row, ballot in oldest:
            del self._rows[row]
            self._rows[row] = ballot
        return [MissingRow(row, ballot) for row, ballot in oldest]

    def keep_only(self, is_needed: Callable[[RowKey], bool]) -> None:
        """Removes the entries for whose row `is_needed` returns False."""
        self._rows = {row: ballot for row, ballot in self._rows.items() if is_needed(row)}

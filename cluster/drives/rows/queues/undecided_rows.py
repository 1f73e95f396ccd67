"""Rows that a drive has accepted without a LEARN after it: a quorum has to say whether they were chosen. No I/O.

Other drives have no hints about these rows: a coordinator that died between ACCEPT and LEARN told nobody who missed
them. Bounded, and in memory alone: rows that do not fit, or were accepted before a restart, are found again by a search
of the index.
"""

from cluster.base.clock import Ballot
from cluster.base.ids import RowKey
from cluster.register.anti_entropy import ListMissing, MissingRow

UNDECIDED_ROWS_KEPT = 10_000
UNDECIDED_SECONDS = 10.0  # a LEARN follows its ACCEPT within milliseconds


class UndecidedRows:
    """In the order in which they were added."""

    def __init__(self) -> None:
        self._rows: dict[RowKey, tuple[float, Ballot]] = {}
        self.left_out = 0  # how often a row did not fit

    def __len__(self) -> int:
        return len(self._rows)

    def add(self, row: RowKey, ballot: Ballot, now: float) -> None:
        """The row was accepted at this ballot, or found in the index without the chosen flag."""
        self._rows.pop(row, None)
        if len(self._rows) < UNDECIDED_ROWS_KEPT:
            self._rows[row] = now, ballot
        else:
            self.left_out += 1

    def drop(self, row: RowKey) -> None:
        """The row is known to be chosen, or was deleted."""
        self._rows.pop(row, None)

    def __contains__(self, row: RowKey) -> bool:
        return row in self._rows

    def due(self, request: ListMissing, limit: int, now: float) -> list[MissingRow]:
        """The rows that have waited long enough. They wait as long again before they are listed once more."""
        found: list[tuple[RowKey, Ballot]] = []
        for row, (since, ballot) in self._rows.items():
            if len(found) == limit or now < since + UNDECIDED_SECONDS:
                break
            if request.covers(row):
                found.append((row, ballot))
        for row, ballot in found:
            self.add(row, ballot, now)
        return [MissingRow(row, ballot, chosen=False) for row, ballot in found]

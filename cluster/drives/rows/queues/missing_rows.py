"""The rows that a drive knows to be missing here: corrupt rows, and rows of which it missed a chosen state. No I/O.

Bounded, and in memory alone: a corrupt row is found again at its next read, and of a missed state other drives keep
durable hints.
"""

from itertools import islice

from cluster.base.clock import Ballot
from cluster.base.ids import RowKey
from cluster.register.anti_entropy import ListMissing, MissingRow

MISSING_ROWS_KEPT = 10_000


class KnownMissingRows:
    """In the order in which they were added. A row's ballot is that of the chosen state; None: the row is corrupt."""

    def __init__(self, limit: int = MISSING_ROWS_KEPT) -> None:
        self._limit = limit
        self._rows: dict[RowKey, Ballot | None] = {}

    def __len__(self) -> int:
        return len(self._rows)

    def add(self, row: RowKey, ballot: Ballot | None) -> None:
        """The drive lacks the state that was chosen at `ballot`; None: the row is corrupt."""
        known = self._rows.get(row)
        if row in self._rows:
            if known is not None and (ballot is None or ballot > known):
                self._rows[row] = ballot
        elif len(self._rows) < self._limit:
            self._rows[row] = ballot

    def drop_up_to(self, row: RowKey, ballot: Ballot) -> None:
        """The drive now has a sound state of the row at this ballot."""
        if row in self._rows:
            missing = self._rows[row]
            if missing is None or missing <= ballot:
                del self._rows[row]

    def drop(self, row: RowKey) -> None:
        """The row was deleted."""
        self._rows.pop(row, None)

    def first(self, request: ListMissing, limit: int) -> list[MissingRow]:
        """The rows that were added first.

        They go to the end, so that a row which no drive can give does not hold up the rest.
        """
        asked = (item for item in self._rows.items() if request.covers(item[0]))
        some = list(islice(asked, limit))
        for row, ballot in some:
            del self._rows[row]
            self._rows[row] = ballot
        return [MissingRow(row, ballot) for row, ballot in some]

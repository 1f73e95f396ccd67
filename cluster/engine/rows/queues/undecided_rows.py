"""The rows that a drive has accepted without receiving a LEARN. A quorum read must determine their outcome.

Such rows remain if a coordinator dies between ACCEPT and LEARN, or a drive crashes before it stores the chosen flag.
The list is bounded and kept only in memory. Rows that do not fit, or were accepted before a restart, are found again by
a scan of the index.
"""

from collections.abc import Callable
from typing import NamedTuple

from cluster.base.clock import Ballot
from cluster.base.ids import RowKey
from cluster.register.anti_entropy import ListMissing, MissingRow

UNDECIDED_ROWS_KEPT = 10_000
UNDECIDED_SECONDS = 10.0  # a LEARN follows its ACCEPT within milliseconds
_UNDER_WAY_SECONDS = 1.0  # for so long after its ACCEPT, a write is taken to be still running


class _Entry(NamedTuple):
    queued_at: float
    ballot: Ballot
    is_new: bool  # it was queued by its ACCEPT


class UndecidedRows:
    """A FIFO queue of undecided rows, each with the time when it was queued and its ballot."""

    def __init__(self) -> None:
        self._rows: dict[RowKey, _Entry] = {}
        self.left_out = 0  # how often a row did not fit

    def __len__(self) -> int:
        return len(self._rows)

    def add(self, row: RowKey, ballot: Ballot, now: float, *, is_new: bool = False) -> None:
        """Queues a row that is not known to be chosen at `ballot`. `is_new` means that it has just been accepted."""
        self._rows.pop(row, None)
        if len(self._rows) < UNDECIDED_ROWS_KEPT:
            self._rows[row] = _Entry(now, ballot, is_new)
        else:
            self.left_out += 1

    def drop(self, row: RowKey) -> None:
        """Removes a row that is now known to be chosen or was deleted."""
        self._rows.pop(row, None)

    def __contains__(self, row: RowKey) -> bool:
        return row in self._rows

    def is_in_doubt(self, row: RowKey, now: float) -> bool:
        """Returns whether a row is queued although its write should have ended, and may have been acknowledged."""
        entry = self._rows.get(row)
        if entry is None:
            return False
        is_under_way = entry.is_new and now < entry.queued_at + _UNDER_WAY_SECONDS
        return not is_under_way

    def due(self, request: ListMissing, limit: int, now: float) -> list[MissingRow]:
        """Returns rows that have waited for UNDECIDED_SECONDS, and requeues them to wait that long again."""
        overdue: list[tuple[RowKey, Ballot]] = []
        for row, (since, ballot, _) in self._rows.items():
            if len(overdue) == limit or now < since + UNDECIDED_SECONDS:
                break
            if request.covers(row):
                overdue.append((row, ballot))
        for row, ballot in overdue:
            self.add(row, ballot, now)
        return [MissingRow(row, ballot, chosen=False) for row, ballot in overdue]

    def keep_only(self, is_needed: Callable[[RowKey], bool]) -> None:
        """Removes the entries for whose row `is_needed` returns False."""
        self._rows = {row: entry for row, entry in self._rows.items() if is_needed(row)}

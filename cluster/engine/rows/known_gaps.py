"""A negative cache of key ranges without rows, which lets a drive create a new key without reading the index.

When a read finds no row, the drive looks up the two neighbouring keys and remembers the gap between them. Ascending
keys, such as timestamps, then keep falling into a known gap, as do all keys of a new bucket. Gaps do not help when new
keys are scattered among millions of others, so the lookups back off exponentially when they yield no hits.

With PUTs of 4 KiB under a common prefix to one node with six drives, the node uses a third less CPU time with one
client, and about 18 % less with 10 or 32 clients.
"""

from bisect import bisect_left
from functools import partial

from cluster.base.ids import RowKey
from cluster.engine.index.group_commit import GroupCommit
from cluster.engine.index.group_read import GroupRead
from cluster.engine.index.rows import IndexReads
from cluster.register.anti_entropy import FIRST_ROW
from cluster.register.keys import AFTER_ALL

GAPS_KEPT = 8192
_MAX_BACKOFF = 1024  # longest backoff between gap lookups, in reads that find no row


class KnownGaps:
    """A set of open key intervals that contain no stored or accepted row."""

    def __init__(self, commits: GroupCommit, reads: GroupRead, limit: int = GAPS_KEPT) -> None:
        self._commits = commits
        self._reads = reads
        self._limit = limit
        self._starts: list[bytes] = []  # in order; the intervals do not overlap
        self._ends: dict[bytes, bytes] = {}  # by start
        self._written: set[RowKey] | None = None  # rows that the running lookup may not see
        self._misses = 0
        self._backoff = 1

    def __contains__(self, row: RowKey) -> bool:
        """Returns whether the row is known not to exist."""
        index = bisect_left(self._starts, row) - 1  # the last gap that starts before the row
        if index < 0 or row >= self._ends[self._starts[index]]:
            return False
        self._backoff = 1  # a hit shows that the lookups pay off
        return True

    def add_row(self, row: RowKey) -> None:
        """Splits the gap around a row that the drive is writing."""
        if self._written is not None:
            self._written.add(row)
        starts = self._starts
        ends = self._ends
        index = bisect_left(starts, row)
        if index == 0:
            return
        start = starts[index - 1]
        end = ends[start]
        if row < end:
            # This is ten times as fast as `insert`, which moves the rest one by one.
            starts[index:index] = (row,)
            ends[start] = row
            ends[row] = end
            if len(starts) > self._limit:
                self._drop(slice(None, None, 2))  # every other gap

    def find_gap(self, row: RowKey) -> None:
        """Looks up the gap around a row that a read did not find, subject to the backoff."""
        self._misses += 1
        is_lookup_running = self._written is not None
        if is_lookup_running or self._misses < self._backoff:
            return
        self._misses = 0
        self._backoff = min(2 * self._backoff, _MAX_BACKOFF)
        in_flight = self._commits.in_flight
        # The lookup ignores `row` itself, which may have been written and committed since it was read.
        self._written = {row, *self._commits.batch.heads}
        self._written.update(in_flight.heads if in_flight is not None else ())
        self._reads.submit(partial(_find_neighbours, row), self._add_gap)

    def clear(self) -> None:
        """Forgets all gaps."""
        self._starts.clear()
        self._ends.clear()

    def _add_gap(self, gap: tuple[RowKey, RowKey] | None, _: str) -> None:
        """Records the gap that a lookup has found, if any, and splits it at the rows that were written meanwhile."""
        written = self._written or set()
        self._written = None
        if gap is None:
            return
        start, end = gap
        first = bisect_left(self._starts, start)
        self._drop(slice(first, bisect_left(self._starts, end, first)))  # the new gap covers them
        self._starts.insert(first, start)
        self._ends[start] = end
        for row in written:
            self.add_row(row)

    def _drop(self, indexes: slice) -> None:
        """Forgets the gaps at these indexes of `_starts`."""
        for start in self._starts[indexes]:
            del self._ends[start]
        del self._starts[indexes]


def _find_neighbours(row: RowKey, index: IndexReads) -> tuple[RowKey, RowKey] | None:
    """Returns the gap around a row, or None if the index may have lost rows in it."""
    before, behind = index.neighbours(row)
    gap = before or FIRST_ROW, behind or AFTER_ALL
    return gap if index.losses.find_first(*gap) is None else None

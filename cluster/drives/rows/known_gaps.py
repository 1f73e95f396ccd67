"""A drive remembers gaps between its rows, so that a new key costs no read of the index.

When a read finds no row, the drive reads the names of the two rows beside it: between them there is nothing. Rising
names, such as those with a date, then stay in one known gap, and a new bucket is one as a whole. Where new names lie
anywhere among millions of others, gaps are of no use, and the drive seldom searches for them.

Measured with PUTs of 4 KiB under a common prefix to one node with six drives: the node takes a third less CPU time with
one client, and about 18 % less with 10 or 32 clients.
"""

from bisect import bisect_left
from functools import partial

from cluster.base.ids import RowKey
from cluster.drives.index.group_commit import GroupCommit
from cluster.drives.index.group_read import GroupRead
from cluster.drives.index.rows import IndexReads

GAPS_KEPT = 8192
_MOST_MISSES = 1024  # reads without a result, between two searches that are of no use
_BEHIND_ALL = b"\xff" * 17  # a row has a bucket id of 16 bytes, and then a letter


class KnownGaps:
    """Open intervals between neighbouring rows, without any stored or accepted row."""

    def __init__(self, commits: GroupCommit, reads: GroupRead, limit: int = GAPS_KEPT) -> None:
        self._commits, self._reads, self._limit = commits, reads, limit
        self._starts: list[bytes] = []  # in order; the intervals do not overlap
        self._ends: dict[bytes, bytes] = {}  # by start
        self._written: set[RowKey] | None = None  # rows that the search under way may not see
        self._misses, self._patience = 0, 1

    def __contains__(self, row: RowKey) -> bool:
        """Whether the drive surely has no such row."""
        at = bisect_left(self._starts, row) - 1
        if at < 0 or row >= self._ends[self._starts[at]]:
            return False
        self._patience = 1
        return True

    def add_row(self, row: RowKey) -> None:
        """The drive accepts a state of this row. The gap around it becomes two."""
        if self._written is not None:
            self._written.add(row)
        starts, ends = self._starts, self._ends
        at = bisect_left(starts, row)
        if at and row < (end := ends[start := starts[at - 1]]):
            starts[at:at] = (row,)  # ten times as fast as `insert`, which moves the rest one by one
            ends[start], ends[row] = row, end
            if len(starts) > self._limit:
                self._drop(slice(None, None, 2))

    def find_gap(self, row: RowKey) -> None:
        """A read has found no such row: search the gap around it, if that has been of use lately."""
        self._misses += 1
        if self._written is not None or self._misses < self._patience:
            return
        self._misses, self._patience = 0, min(2 * self._patience, _MOST_MISSES)
        in_flight = self._commits.in_flight
        # The search passes over `row` itself, which may have been written and committed since it was read.
        self._written = {row, *self._commits.batch.heads}
        self._written.update(in_flight.heads if in_flight is not None else ())
        self._reads.submit(partial(_find_neighbours, row), self._on_found)

    def clear(self) -> None:
        """Forget all gaps."""
        self._starts.clear()
        self._ends.clear()

    def _on_found(self, found: tuple[RowKey | None, RowKey | None] | None, _: str) -> None:
        written, self._written = self._written or set(), None
        if found is None:
            return
        start, end = found[0] or b"", found[1] or _BEHIND_ALL
        first = bisect_left(self._starts, start)
        self._drop(slice(first, bisect_left(self._starts, end, first)))  # they lie in the new one
        self._starts.insert(first, start)
        self._ends[start] = end
        for row in written:
            self.add_row(row)

    def _drop(self, some: slice) -> None:
        for start in self._starts[some]:
            del self._ends[start]
        del self._starts[some]


def _find_neighbours(row: RowKey, index: IndexReads) -> tuple[RowKey | None, RowKey | None]:
    return index.neighbours(row)

"""A drive writes chosen flags many at a time. One by one they would cost as much as the rows that they belong to.

Nobody waits for a flag. After a crash those of the last second are lost, and a reader confirms these rows once more.
"""

import trio

from cluster.base.ids import RowKey
from cluster.drives.index.group_commit import GroupCommit
from cluster.drives.index.row_cache import Row

FLAGS_COLLECTED = 1024  # at most: then they go into the next commit


class ChosenFlags:
    """Collects the flags of cached rows. Call `write` now and then, and before the stored flags are read."""

    def __init__(self, commits: GroupCommit) -> None:
        self._commits = commits
        self._rows: dict[RowKey, Row] = {}
        self._idle = trio.lowlevel.ParkingLot()
        self._holds_dead = False
        self._dead_seq = 0  # the last batch with the flag of a deleted object

    @property
    def has_dead(self) -> bool:
        """Whether the index lacks the flag of a deleted object: a listing would have to look at its row."""
        return self._holds_dead or self._dead_seq > self._commits.durable

    def add(self, key: RowKey, row: Row) -> None:
        """The row is known to be chosen. It stays in the cache until its flag is durable."""
        row.lacks_flag = True
        if row.register is not None and row.register.state.live is None:
            self._holds_dead = True
        if not self._rows:
            self._idle.unpark_all()
        self._rows[key] = row
        if len(self._rows) >= FLAGS_COLLECTED:
            self.write()

    def drop(self, key: RowKey) -> None:
        """The row is written again, or deleted."""
        row = self._rows.pop(key, None)
        if row is not None:
            row.lacks_flag = False

    async def wait(self) -> None:
        """Wait until there are flags to write."""
        while not self._rows:
            await self._idle.park()

    def write(self) -> None:
        """Put all collected flags into the next commit."""
        if self._holds_dead and self._rows:
            self._dead_seq = self._commits.seq
        rows, self._rows, self._holds_dead = self._rows, {}, False
        for row in rows.values():
            row.lacks_flag, row.flag_seq = False, self._commits.seq
        if rows:
            self._commits.batch.chosen.update(rows)
            self._commits.schedule()

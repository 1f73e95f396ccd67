"""Batches the writes of chosen flags, which individually would cost as much as writing the rows themselves.

No client request needs a flag to be durable. A crash loses the flags of the last few seconds, and the next reader then
confirms those rows again.
"""

import trio

from cluster.base.ids import RowKey
from cluster.engine.index.group_commit import GroupCommit
from cluster.engine.index.row_cache import Row

FLAGS_COLLECTED = 1024  # this many pending flags trigger a write


class ChosenFlags:
    """The flags that are not yet in a batch.

    Call `write_soon` periodically, and `write` before reading stored flags.
    """

    def __init__(self, commits: GroupCommit) -> None:
        self._commits = commits
        self._rows: dict[RowKey, Row] = {}
        # `write_soon` parks first until there are flags, and then until a row is written.
        self._awaiting_flags = trio.lowlevel.ParkingLot()
        self._awaiting_commit = trio.lowlevel.ParkingLot()
        self._has_queued_dead = False  # one of `_rows` is a deleted object
        self._dead_seq = 0  # the last batch with the flag of a deleted object

    @property
    def has_dead(self) -> bool:
        """Whether the flag of a deleted object is not yet durable, so that a listing could not skip its row."""
        return self._has_queued_dead or self._dead_seq > self._commits.durable

    def add(self, key: RowKey, row: Row) -> None:
        """Queues the flag of a chosen row. The row stays in the cache until the flag is durable."""
        row.lacks_flag = True
        if row.register is not None and row.register.state.live is None:
            self._has_queued_dead = True
        if not self._rows:
            self._awaiting_flags.unpark_all()
        self._rows[key] = row
        if len(self._rows) >= FLAGS_COLLECTED:
            self.write()

    def drop(self, key: RowKey) -> None:
        """Discards the pending flag of a row that is being rewritten or deleted."""
        row = self._rows.pop(key, None)
        if row is not None:
            row.lacks_flag = False

    async def write_soon(self, seconds: float) -> None:
        """Waits for flags, and writes them with the next row, or after `seconds`. A lone PUT thus costs one commit."""
        while not self._rows:
            await self._awaiting_flags.park()
        with trio.move_on_after(seconds):
            await self._awaiting_commit.park()
            return
        self.write()

    def write_if_due(self) -> None:
        """Adds the pending flags to the open batch if `write_soon` is waiting for a commit that can carry them.

        The caller must be about to commit that batch.
        """
        if self._awaiting_commit:
            self._awaiting_commit.unpark_all()
            self.write()

    def write(self) -> None:
        """Adds all pending flags to the open batch."""
        if self._has_queued_dead and self._rows:
            self._dead_seq = self._commits.seq
        rows = self._rows
        self._rows = {}
        self._has_queued_dead = False
        for row in rows.values():
            row.lacks_flag = False
            row.flag_seq = self._commits.seq
        if rows:
            self._commits.batch.chosen.update(rows)
            self._commits.schedule()

"""Turns the lost ranges of a drive's index into corrupt rows, once other drives have supplied the keys (ADR 84)."""

from collections.abc import Callable, Container, Sequence

import attrs

from cluster.base.clock import Ballot
from cluster.base.ids import RowKey
from cluster.drives.drive import DriveError
from cluster.engine.index.group_commit import GroupCommit
from cluster.engine.index.losses import Losses, LostRange
from cluster.engine.index.row_cache import Row
from cluster.engine.rows.comparison import RowComparison
from cluster.engine.rows.register_rows import RegisterRows
from cluster.register.acceptor import Acceptor
from cluster.register.holdings import Holdings
from cluster.register.keys import bucket_of

_SHOWN_RANGES = 16


@attrs.frozen
class LostRows:
    """The lost ranges of one drive, for its own node. `losses` returns the current ones."""

    _acceptor: Acceptor
    _commits: GroupCommit
    _rows: RegisterRows
    _comparison: RowComparison
    losses: Callable[[], Losses]

    @property
    def holdings(self) -> Holdings:
        """The partitions whose rows the drive may have lost."""
        return self._acceptor.holdings

    @property
    def first_ranges(self) -> tuple[tuple[RowKey, RowKey], ...]:
        """The start and the stop of the first few lost ranges, for the drive's status."""
        return tuple((lost.start, lost.stop) for lost in self.losses().ranges[:_SHOWN_RANGES])

    async def name(
        self,
        lost: LostRange,
        until: RowKey,
        keys: Sequence[RowKey],
        floor: Ballot,
        *,
        with_changes: Container[RowKey],
        gives_up: bool,
    ) -> None:
        """Durably shrinks a lost range so that it starts at `until`, given the keys of the rows below that.

        `keys` has every row in that part that the drive must not report as absent. Those that it lacks are stored as
        corrupt rows, which are then repaired like any others. With `gives_up`, they become absent instead. `floor` is
        the highest floor of the drives that supplied the keys, and `with_changes` has the rows that are in their
        outboxes. Raises DriveError.
        """

        def restore(key: RowKey, row: Row) -> None:
            is_held = self.holdings.find(key) is not None
            if not is_held or bucket_of(key) in self._acceptor.control.dead:
                return
            if row.register is not None:  # it may exist only in the cache
                self._rows.write_again(key, row)
            elif not gives_up:
                self._rows.write_corrupt(key, row, has_changes=key in with_changes)

        await self._rows.visit(keys, restore)
        self._comparison.note_forgotten(floor)
        commits = self._commits
        commits.batch.refilled[lost.number] = until
        if not await commits.committed(commits.seq):
            raise DriveError(commits.failed)
        self._rows.drop_caches()  # no cleanup would find a forgotten row that is still cached (I31)

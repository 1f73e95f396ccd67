"""The outbox of a drive: its rows whose states hold changes for subscribers. See cluster.register.changes."""

import math
from collections.abc import Callable

from cluster.base.ids import RowKey
from cluster.drives.index.group_commit import GroupCommit
from cluster.drives.index.group_read import GroupRead
from cluster.register.keys import AFTER_SYSTEM
from cluster.register.messages import ScanRow, Skip
from cluster.register.records import Register


class Outbox:
    """Tells the drive's node about changes, and lets it search for them. The index maintains the outbox itself.

    Attributes:
        on_chosen: If set, it is called with each state that becomes known to be chosen. It must not raise.
        searched_at: When the node last searched the outbox or saw it empty, in Trio's time.
    """

    def __init__(self, commits: GroupCommit, reads: GroupRead, *, is_empty: bool) -> None:
        self._commits, self._reads = commits, reads
        self._last_write: int | None = None if is_empty else 0  # the last batch with changes
        self.on_chosen: Callable[[RowKey, Register], None] | None = None
        self.searched_at = -math.inf

    @property
    def is_empty(self) -> bool:
        """Whether the outbox is known to be empty."""
        return self._last_write is None

    def note_write(self) -> None:
        """Notes that the open batch has a row with changes."""
        self._last_write = self._commits.seq

    async def read(self, start: RowKey, limit: int) -> tuple[list[ScanRow], RowKey | None]:
        """Returns a page of the stored rows with changes, and where to continue, if anywhere. Raises DriveError."""
        durable = self._commits.durable
        page = await self._reads.run(
            lambda index: index.scan_past(start, None, limit, Skip.NO_CHANGES)
        )
        if start <= AFTER_SYSTEM and page == ([], None) and (self._last_write or 0) <= durable:
            self._last_write = None
        return page

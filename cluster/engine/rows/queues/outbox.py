"""The outbox of a drive: its rows whose states hold changes for subscribers. See cluster.register.changes."""

from collections.abc import Callable

from cluster.base.ids import PartitionId, RowKey
from cluster.engine.index.group_commit import GroupCommit
from cluster.engine.index.group_read import GroupRead
from cluster.register.acceptor import Acceptor
from cluster.register.keys import AFTER_SYSTEM, is_segment
from cluster.register.messages import ScanRow, Skip
from cluster.register.records import Register


class Outbox:
    """Tells the drive's node about changes, and lets it search for them. The index maintains the outbox itself.

    Attributes:
        on_chosen: If set, it is called with the partition, row and state of each register that becomes known to be
            chosen. It must not raise.
    """

    def __init__(
        self, acceptor: Acceptor, commits: GroupCommit, reads: GroupRead, *, is_empty: bool
    ) -> None:
        self._acceptor = acceptor
        self._commits = commits
        self._reads = reads
        # The last batch that had a row with changes. It is 0 if that was before the drive was opened, and None while
        # the outbox is known to be empty.
        self._last_write: int | None = None if is_empty else 0
        self.on_chosen: Callable[[PartitionId, RowKey, Register], None] | None = None

    @property
    def is_empty(self) -> bool:
        """Whether the outbox is known to be empty."""
        return self._last_write is None

    def note_write(self) -> None:
        """Notes that the open batch has a row with changes."""
        self._last_write = self._commits.seq

    def note_chosen(self, key: RowKey, chosen: Register) -> None:
        """Passes a state that has become known to be chosen to `on_chosen`, if it concerns the change feed."""
        if self.on_chosen is not None and (chosen.state.changes or is_segment(key)):
            self.on_chosen(self.partition_of(key), key, chosen)

    def partition_of(self, key: RowKey) -> PartitionId:
        """Returns the partition of a stored row."""
        return self._acceptor.holdings.locate(key)

    async def read(self, start: RowKey, limit: int) -> tuple[list[ScanRow], RowKey | None]:
        """Returns a page of the stored rows with changes, and where to continue, if anywhere. Raises DriveError."""
        durable = self._commits.durable
        page = await self._reads.run_scan(
            lambda index: index.scan_past(start, None, limit, Skip.NO_CHANGES)
        )
        found_none_at_all = start <= AFTER_SYSTEM and page == ([], None)
        saw_all_writes = (self._last_write or 0) <= durable
        if found_none_at_all and saw_all_writes:
            self._last_write = None
        return page

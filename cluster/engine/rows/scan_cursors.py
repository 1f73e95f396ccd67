"""The saved cursors of a drive's background scans, so that frequent restarts do not keep them from the last rows.

A cursor only says where a scan goes on. No result depends on it, so it may be up to a minute old.
"""

import math

import msgspec
import trio

from cluster.base.ids import RowKey
from cluster.engine.index.group_commit import GroupCommit
from cluster.engine.index.group_read import GroupRead
from cluster.engine.rows.register_rows import RegisterRows
from cluster.register.acceptor import Acceptor

_NAME = "scans"
_SAVE_SECONDS = 60.0  # between two commits, so that a scan does not keep an idle drive syncing
_decoder = msgspec.msgpack.Decoder(dict[str, RowKey])


class ScanCursors:
    """The cursors of one drive, by the names of their scans."""

    def __init__(
        self, acceptor: Acceptor, commits: GroupCommit, reads: GroupRead, rows: RegisterRows
    ) -> None:
        self._acceptor = acceptor
        self._commits = commits
        self._reads = reads
        self._rows = rows
        self._stored: dict[str, RowKey] | None = None
        self._cursors: dict[str, RowKey] = {}
        self._saved_at = -math.inf
        self._saves = 0

    @property
    def other_commits(self) -> int:
        """A number that grows when the drive commits anything but these cursors."""
        return self._commits.newest - self._saves

    @property
    def deletions(self) -> int:
        """A number that grows when a write leaves rows that a scan has to remove later."""
        return self._rows.deletions

    async def load(self, scan: str) -> RowKey | None:
        """Returns the row at which a scan goes on, or None if it begins a new pass. Raises DriveError."""
        if self._stored is None:
            data = await self._reads.run(lambda index: index.value(_NAME))
            if self._stored is None:
                self._stored = {} if data is None else _decoder.decode(data)
                self._cursors = dict(self._stored)
        return self._cursors.get(scan)

    def note(self, scan: str, row: RowKey | None) -> None:
        """Records the row at which a scan goes on, or None if its pass has ended. `load` must have been called first.

        The cursors are saved at most once a minute, and only on a drive that has stored a layout.
        """
        if row is None:
            self._cursors.pop(scan, None)
        else:
            self._cursors[scan] = row
        is_due = trio.current_time() >= self._saved_at + _SAVE_SECONDS
        if is_due and self._cursors != self._stored and self._acceptor.holdings.record is not None:
            self._stored = dict(self._cursors)
            self._saved_at = trio.current_time()
            before = self._commits.newest
            self._commits.batch.ctl[_NAME] = msgspec.msgpack.encode(self._stored)
            self._commits.schedule()
            # The difference is 1 if the batch had nothing else, and otherwise 0.
            self._saves += self._commits.newest - before

"""The background work of a drive after pages have been cut out of its index. Other drives supply its lost rows."""

from collections.abc import Callable
from functools import partial

import attrs
import msgspec
import trio

from cluster.base.ids import RowKey
from cluster.base.supervision import Emit
from cluster.drives.disk_errors import DiskErrorKind
from cluster.drives.drive import UNLIMITED
from cluster.drives.throttle import Priority, Throttle
from cluster.engine.index.rows import IndexReads
from cluster.engine.index.sqlite import INDEX_FILE
from cluster.engine.local.directory import DriveDirectory
from cluster.engine.local.file_threads import FileThreads
from cluster.engine.local.health import DriveHealth
from cluster.engine.rows.shards import ShardRows

_ROWS_AT_A_TIME = 256


class IndexPageLost(msgspec.Struct, frozen=True):
    """Event: a damaged page was cut out of a drive's index. The drive stays in service, and gets the content back."""

    path: str
    table: str
    reason: str


@attrs.define
class IndexRecovery:
    """The periodic job. `on_loss` gets the name of each table that has lost rows."""

    _directory: DriveDirectory
    _rows: ShardRows
    _threads: FileThreads
    _health: DriveHealth
    _throttle: Throttle
    _emit: Emit
    _on_loss: Callable[[str], None]
    _has_cuts: trio.Event = attrs.field(factory=trio.Event, init=False)
    _has_lost_bodies: bool = attrs.field(default=False, init=False)

    def report(self) -> None:
        """Reports the pages that have been cut out since the last call, and wakes `run`."""
        while pages := self._directory.repair.cut_pages:
            damage, table = pages.popleft()
            error, place = (
                damage.error or "it fails its checksum",
                f"{INDEX_FILE} page {damage.page}",
            )
            self._health.report_error(DiskErrorKind.of_read(error), place, error)
            self._emit(IndexPageLost(str(self._directory.root), table, str(damage)))
            self._has_lost_bodies |= table == "body"
            self._on_loss(table)
            self._has_cuts.set()

    def report_bad_body(self) -> None:
        """Counts a corrupt body, unless a cut explains it. Zeros in its last page pass the checksum of that page."""
        if not self._has_lost_bodies:
            place = f"{INDEX_FILE} table body"
            self._health.report_error(DiskErrorKind.CHECKSUM, place, "a row fails its checksum")

    async def run(self) -> None:
        """Waits for a cut. Then it has the bad sector overwritten, and corrects the totals."""
        directory = self._directory
        self.report()
        if directory.repair.losses.miscounted is None:
            await self._has_cuts.wait()
        self._has_cuts = trio.Event()
        await self._threads.run(partial(directory.checkpoint, 0, UNLIMITED), may_take_long=True)
        cuts, span = directory.repair.cuts, directory.repair.losses.miscounted
        if span is None:
            return
        cursor, stop = span
        while cursor < stop and cuts == directory.repair.cuts:
            begun = trio.current_time()
            # This read brings the rows into the page cache, so that commits do not wait for the disk.
            until = await self._rows.scan(partial(_pass_rows, cursor, stop))
            await self._threads.run(partial(directory.recount, cursor, until, cuts))
            await self._throttle.pause(Priority.CLEANUP, begun)
            cursor = until


def _pass_rows(start: RowKey, stop: RowKey, index: IndexReads) -> RowKey:
    rows = index.scan(start, stop, _ROWS_AT_A_TIME)
    return rows[-1].row if len(rows) == _ROWS_AT_A_TIME else stop

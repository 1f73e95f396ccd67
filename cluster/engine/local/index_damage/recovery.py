"""The background work of a drive after pages have been cut out of its index.

The lost rows come back from other drives, or from the pages themselves if their fault passes. A bad sector is
overwritten, so that the disk replaces it, only when every row and shard that its page may have held is intact (I38).
"""

from collections.abc import Callable
from contextlib import closing
from functools import partial

import apsw
import attrs
import msgspec
import trio

from cluster.base.ids import NO_DATA_ID, RowKey
from cluster.base.supervision import Emit
from cluster.drives.disk_errors import DiskErrorKind
from cluster.drives.drive import UNLIMITED
from cluster.drives.throttle import Priority, Throttle
from cluster.engine.index.check import IndexCheck
from cluster.engine.index.key_order import MisplacedPageError
from cluster.engine.index.rows import IndexReads
from cluster.engine.index.sqlite import INDEX_FILE
from cluster.engine.local.file_system.file_threads import FileThreads
from cluster.engine.local.health import DriveHealth
from cluster.engine.local.index_damage.directory_interface import OpenDirectory
from cluster.engine.os_errors import is_damaged_page
from cluster.engine.rows.registers import Registers
from cluster.engine.rows.shards import ShardRows
from cluster.register.anti_entropy import FIRST_ROW
from cluster.register.keys import AFTER_ALL

_ROWS_AT_A_TIME = 256
_CHECKED_ROWS = 64
_POLL_SECONDS = 1.0
# Detached pages are read again after this time, or after this multiple of the time for which the disk has struggled.
_RETRY_SECONDS = 3.0
_RETRY_FACTOR = 50
_MAX_RETRY_SECONDS = 600.0


class IndexPageLost(msgspec.Struct, frozen=True):
    """Event: a damaged page was cut out of a drive's index. The drive stays in service, and gets the content back."""

    path: str
    table: str
    reason: str


class IndexPageRestored(msgspec.Struct, frozen=True):
    """Event: a page that was cut out of a drive's index is readable again, and its rows are back."""

    path: str
    table: str


@attrs.define
class IndexRecovery:
    """Three periodic jobs. `on_loss` gets the name of each table that has lost rows."""

    _directory: OpenDirectory
    _registers: Registers
    _rows: ShardRows
    _threads: FileThreads
    _health: DriveHealth
    _throttle: Throttle
    _emit: Emit
    _on_loss: Callable[[str], None]
    _idle: trio.lowlevel.ParkingLot = attrs.field(factory=trio.lowlevel.ParkingLot, init=False)
    _has_bad_body: trio.Event = attrs.field(factory=trio.Event, init=False)

    def report(self) -> None:
        """Reports the pages that have been cut out since the last call, and wakes the jobs."""
        while pages := self._directory.repair.cut_pages:
            damage, table = pages.popleft()
            error = damage.error or "it fails its checksum"
            place = f"{INDEX_FILE} page {damage.page}"
            self._health.report_error(DiskErrorKind.of_read(error), place, error)
            self._emit(IndexPageLost(str(self._directory.root), table, str(damage)))
            self._on_loss(table)
            self._idle.unpark_all()

    def report_bad_body(self) -> None:
        """Counts a corrupt body, unless a cut explains it. Zeros in its last page pass the checksum of that page."""
        detachments = self._directory.repair.detachments
        if all(detachment.tree != "body" for detachment in detachments):
            place = f"{INDEX_FILE} table body"
            self._health.report_error(DiskErrorKind.CHECKSUM, place, "a row fails its checksum")
            if not detachments:
                self._has_bad_body.set()

    async def explain_bad_body(self) -> None:
        """Waits for a corrupt body, and then checks once whether two rows claim the same page.

        A lost write can cause that, and deleting the body would then free pages of other rows. The check raises
        MisplacedPageError, which takes the drive out of service.
        """

        def check() -> None:
            with closing(self._directory.open_check()) as index:
                try:
                    index.check_references()
                except apsw.Error as error:  # a damaged page is left to its own repair
                    if isinstance(error, MisplacedPageError) or not is_damaged_page(error):
                        raise

        await self._has_bad_body.wait()
        await self._threads.run(check, may_take_long=True)
        await trio.sleep_forever()

    async def restore(self) -> None:
        """Waits for a cut. Then it puts back the rows that have become readable, and corrects the totals."""
        directory = self._directory
        repair = directory.repair
        restored = set()
        self.report()
        while not repair.detachments and repair.losses.miscounted is None:
            await self._idle.park()
            await self._checkpoint()
        # `begun` times the last, futile attempt. The longer the disk has struggled, the later the next one comes.
        begun = trio.current_time()
        while table := await self._threads.run(repair.restore, may_take_long=True):
            restored.add(table)
            self._registers.rows.note_restored()
            begun = trio.current_time()
        delay = max(_RETRY_SECONDS, _RETRY_FACTOR * (trio.current_time() - begun))
        for table in sorted(restored):
            self._emit(IndexPageRestored(str(directory.root), table))
        await self._recount()
        with trio.move_on_after(min(delay, _MAX_RETRY_SECONDS)):
            await self._idle.park()

    async def release(self) -> None:
        """Waits until no row needs the detached pages any more, and has their bad sectors overwritten."""
        repair = self._directory.repair
        while not repair.detachments:
            await self._idle.park()
        cuts = repair.cuts
        detachments = repair.detachments
        if repair.losses.ranges:
            return
        trees = {detachment.tree for detachment in detachments}
        for detachment in detachments:
            if detachment.tree == "head":
                await self._wait_for_heads(detachment.start, detachment.stop, with_data=False)
        if "body" in trees:
            await self._wait_for_small_shards()
        if trees & {"body", "shard"}:
            await self._wait_for_heads(FIRST_ROW, AFTER_ALL, with_data=True)
        await self._threads.run(partial(repair.release, cuts), may_take_long=True)
        await self._checkpoint()

    async def _wait_for_heads(self, start: RowKey, stop: RowKey, *, with_data: bool) -> None:
        """Waits until the rows of a range are intact, and with `with_data` also their bodies and shards."""
        registers = self._registers
        rows = registers.rows
        now_ms = registers.clock.hybrid_ms()
        while start < stop and self._directory.repair.detachments:
            page = await self._read(
                partial(
                    IndexCheck.check_heads,
                    start=start,
                    limit=_CHECKED_ROWS,
                    holdings=registers.holdings,
                    old_ms=now_ms,
                )
            )
            # The queue of rows to repair is bounded, and does not survive a restart.
            for row in page.bad_rows:
                rows.read_again(row)
            for row, rowid in page.bad_bodies:
                rows.note_bad_body(row, rowid)
            if page.bad_rows or (with_data and (page.bad_bodies or page.lacking)):
                await trio.sleep(_POLL_SECONDS)
            else:
                start = page.next or stop

    async def _wait_for_small_shards(self) -> None:
        """Waits until all shards that are stored in the index are intact, which repair brings about."""
        after = NO_DATA_ID
        check = partial(IndexCheck.check_shards, before=None, limit=_CHECKED_ROWS)
        while self._directory.repair.detachments:
            checked = await self._read(partial(check, after=after))
            if not checked:
                return
            if all(is_intact for _, is_intact in checked):
                last_shard, _ = checked[-1]
                after = last_shard.data_id
            else:
                await trio.sleep(_POLL_SECONDS)

    async def _read[T](self, work: Callable[[IndexCheck], T]) -> T:
        """Runs `work` on a connection of its own in a thread, and then pauses for the throttle."""

        def run() -> T:
            with closing(self._directory.open_check()) as index:
                return index.run(work)

        begun = trio.current_time()
        result = await self._threads.run(run, may_take_long=True)
        await self._throttle.pause(Priority.CLEANUP, begun)
        return result

    async def _checkpoint(self) -> None:
        """Checkpoints the log, which writes the repaired pages to the database file."""
        await self._threads.run(
            partial(self._directory.checkpoint, 0, UNLIMITED), may_take_long=True
        )

    async def _recount(self) -> None:
        """Counts the totals that lost rows have made wrong again, in throttled steps. It stops at a new cut."""
        directory = self._directory
        cuts = directory.repair.cuts
        span = directory.repair.losses.miscounted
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
    """Reads the next rows of a range, and returns the key up to which the next step of a count goes."""
    rows = index.scan(start, stop, _ROWS_AT_A_TIME)
    return rows[-1].row if len(rows) == _ROWS_AT_A_TIME else stop

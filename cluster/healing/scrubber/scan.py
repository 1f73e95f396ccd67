"""Verifies all data on a drive once per scrub period, at an even rate, or at full speed within a window.

Corrupt shards, shards whose file is missing, and referenced shards that the drive lacks are added to the repair queue.
Corrupt rows become missing rows. Old shards to which no local record refers get a reference check. The index and the
other files are read from the disk first, while the page cache may still have what the disk has lost.
"""

from collections import deque
from collections.abc import Callable, Sequence
from contextlib import closing
from operator import attrgetter
from typing import Any, NamedTuple

import msgspec
import trio
from msgspec.structs import replace

from cluster.base.ids import NO_DATA_ID, DataId, RowKey, data_id_hlc
from cluster.base.meters import CounterMeter
from cluster.drives.drive import ScrubStatus, ShardCorruptError, ShardMissingError
from cluster.drives.throttle import Priority
from cluster.engine.index.check import SqlChecks
from cluster.engine.index.rows import ShardRow
from cluster.engine.local.file_system.file_threads import low_priority
from cluster.engine.local.kinds.storage import SCRUB
from cluster.engine.local.scrubber_interface import FIRST_FILE, FileCursor, ScrubMedium, ScrubTarget
from cluster.engine.rows.shards import ROW_CORRUPT
from cluster.healing.scrubber.progress import (
    EARLY_SHARDS,
    LATE_SHARDS,
    OVER,
    RESTART,
    ROWS,
    ScrubCheckpoint,
    ScrubCursor,
)
from cluster.register.keys import bucket_of

_ROWS_AT_A_TIME = 64  # decoding holds the GIL, which delays clients
_SHARDS_AT_A_TIME = 64
# The shards that are sorted by their addresses at a time. Those of one time lie in a few runs across the disk.
_BATCH_SHARDS = 2048
_BATCH_BYTES = 1 << 30
# The small files that are read without a delay between them, in bytes and in seconds of the operator's speed limit.
_GROUP_BYTES = 4 << 20
_GROUP_SECONDS = 0.25
_LATE_SHARD_MS = 60_000  # a shard may still arrive this long after its PUT
_SAVE_SECONDS = 60.0  # between two commits of the checkpoint

_decoder = msgspec.msgpack.Decoder(ScrubCheckpoint)
_VERIFIED = CounterMeter("scrub_verified_bytes_total", "Bytes that the scrubbers have verified.")


class _ShardFile(NamedTuple):
    """A shard that is stored in a file."""

    address: int  # a number by which the files sort as they lie on the disk
    row: ShardRow


class _ScanRequestedError(Exception):
    """An operator has requested a new scan."""


class Scrubber:
    """Implements DriveScrubber. Each scan ends within `period_seconds`, unless the drive cannot keep up.

    The work is done in small pieces, each of which is followed by a delay. In the methods, `moved` is the bytes that a
    piece has read, and `begun` the Trio time at which it began. Any delay may raise _ScanRequestedError, which abandons
    the scan for a new one. The *medium* gives access to the drive's files, and is None for a drive that has none.
    """

    def __init__(self, drive: ScrubTarget, period_seconds: float) -> None:
        self._open_index = drive.open_index
        self._acceptor = drive.acceptor
        self._registers = drive.registers
        self._rows = drive.rows
        self._begin_check = drive.begin_check
        self._medium = drive.medium
        self._commits = drive.commits
        self._threads = drive.threads
        self._runtime = drive.runtime
        self._throttle = drive.throttle
        self._switch = drive.throttle.switch
        self._period_ms = int(period_seconds * 1000)
        self._checkpoint = (
            ScrubCheckpoint() if drive.saved is None else _decoder.decode(drive.saved)
        )
        self._saved_at = trio.current_time()
        # The hybrid time at which the index last lost rows. Shards up to that time are expected, however recent.
        self._loss_ms = 0
        self._shards: int | None = (
            None  # that this scan has verified; the checkpoint does not store it
        )

    def status(self) -> ScrubStatus:
        """Returns the progress and the findings of the present or the last scan, or of one that has yet to begin."""
        checkpoint = self._checkpoint
        status = checkpoint.status(self._now_ms(), self._period_ms, self._switch.scrub_window)
        if self._is_requested:
            return replace(status, share=0.0, end_ms=None, verified_bytes=0, verified_shards=0)
        return replace(status, verified_bytes=checkpoint.done, verified_shards=self._shards)

    def start_now(self) -> None:
        """Abandons the present scan, and starts an urgent one."""
        self._checkpoint.request = RESTART
        self.save()
        self._switch.wake()

    def check_rows_again(self) -> None:
        """Makes sure that all rows are checked soon, because the index has lost some of its content."""
        self._loss_ms = self._registers.clock.hybrid_ms()
        if self._checkpoint.file_cursor:  # this scan has yet to reach the rows
            self._checkpoint.is_urgent = True
            self._switch.wake()
        else:
            self.start_now()

    async def run(self) -> None:
        """Scans the drive repeatedly. After a DriveError, OSError or apsw.Error, another call resumes the scan."""
        while True:
            try:
                await self._wait(0)
                if self._checkpoint.phase == OVER:
                    await self._wait_for_next()
                    await self._begin()
                await self._scan()
            except _ScanRequestedError:
                # The scan begins after a pause has ended, so that it covers what is written meanwhile.
                await self._switch.wait_running()
                await self._begin()

    async def _wait_for_next(self) -> None:
        """Waits until the next scan is due. That time is computed anew whenever the settings change."""
        while True:
            now_ms = self._now_ms()
            next_ms = self._checkpoint.next_ms(self._period_ms, self._switch.scrub_window)
            if now_ms >= next_ms:
                return
            await self._wait((next_ms - now_ms) / 1000)

    async def _begin(self) -> None:
        """Resets the checkpoint for a new scan, which covers the shards that the drive has now."""
        await self._rows.commit_deferred()
        ends = await self._read_index(SqlChecks.ends)
        now_ms = self._now_ms()
        rng = self._runtime.rng
        self._checkpoint.begin(now_ms, self._switch.scrub_request, ends, rng)
        self._shards = 0
        self._checkpoint.file_cursor = FIRST_FILE if self._medium else None
        await self._estimate_total()
        self.save()

    async def _scan(self) -> None:
        """Continues the scan from the checkpoint to its end: first the files, then the rows, and then the shards."""
        checkpoint = self._checkpoint
        while self._medium and checkpoint.file_cursor:
            await self._check_piece(self._medium, checkpoint.file_cursor)
        while checkpoint.phase == ROWS:
            await self._check_rows(RowKey(checkpoint.cursor[1]))
        while checkpoint.phase != OVER:
            await self._check_shards(*checkpoint.cursor)
        checkpoint.finish()
        self.save()

    # -- the parts of a scan

    async def _check_piece(self, medium: ScrubMedium, cursor: FileCursor) -> None:
        """Verifies a piece of the index, or of another file that is not a shard."""
        begun = trio.current_time()
        checkpoint = self._checkpoint
        piece = await medium.check_piece(cursor)
        checkpoint.file_cursor = piece.next
        checkpoint.corruptions += piece.corruptions
        # The estimate includes the index, but not the other files.
        checkpoint.total += piece.size - piece.index_bytes
        self._save_if_due()
        await self._pace(piece.size, begun)

    async def _check_rows(self, start: RowKey) -> None:
        """Verifies a page of registers, and queues the shards that they name and the drive lacks."""
        begun = trio.current_time()
        holdings = self._acceptor.holdings
        old_ms = max(self._registers.clock.hybrid_ms() - _LATE_SHARD_MS, self._loss_ms)
        page = await self._read_index(
            lambda index: index.check_heads(start, _ROWS_AT_A_TIME, holdings, old_ms)
        )
        for row in page.bad_rows:
            self._registers.read_again(row)
        for row, rowid in page.bad_bodies:
            self._registers.note_bad_body(row, rowid)
        deleted_buckets = self._acceptor.control.dead
        lacking = {
            data_id: (owner, position)
            for data_id, (owner, position) in page.lacking.items()
            if bucket_of(owner) not in deleted_buckets
        }
        for data_id, (owner, position) in lacking.items():
            self._rows.add_lacking(data_id, owner, position)
        self._checkpoint.corruptions += len(page.bad_rows) + len(page.bad_bodies) + len(lacking)
        await self._pace(page.size, begun)
        if page.next is None:
            await self._advance_cursor((LATE_SHARDS, self._checkpoint.origin))
        else:
            await self._advance_cursor((ROWS, page.next))

    async def _check_shards(self, phase: int, after: bytes) -> None:
        """Verifies the next batch of shards behind the data id `after`, or ends the phase if there are none.

        The files of a batch are read in the order of their addresses, so that a hard disk seeks little. The checkpoint
        holds the end of the batch and the address that has been reached, so that an interrupted batch is resumed.
        """
        begun = trio.current_time()
        checkpoint = self._checkpoint
        is_resumed = checkpoint.batch is not None
        if checkpoint.batch is not None:
            last, first_address = checkpoint.batch
        else:
            last = checkpoint.origin if phase == EARLY_SHARDS else checkpoint.newest
            first_address = 0
        rows = await self._list_batch(DataId(after), DataId(last + b"\0"))
        if not rows and not is_resumed:
            await self._end_shard_phase(phase)
            return
        if rows:
            last = rows[-1].data_id
        checkpoint.batch = last, first_address
        if not is_resumed:
            # Listing the batch has verified the small shards, which are stored in their rows.
            bytes_in_index = sum(row.payload_bytes for row in rows if row.body is not None)
            due = self._add_progress(bytes_in_index, begun)
            await self._wait(due - trio.current_time())
        located = await self._locate([row for row in rows if row.body is None])
        unchecked = [file for file in located if file.address >= first_address]
        files = deque(sorted(unchecked, key=attrgetter("address")))
        while files:
            checkpoint.batch = last, files[0].address
            self._save_if_due()
            await self._check_next_files(files)
        if self._shards is not None:
            self._shards += len(rows)
        await self._advance_cursor((phase, last))

    async def _end_shard_phase(self, phase: int) -> None:
        """Goes on from the late shards to the early ones, or from those to the end of the scan."""
        # The findings must be in the index before the status says that the check is over.
        await self._commits.committed(self._commits.newest)
        if phase == EARLY_SHARDS:
            await self._advance_cursor((OVER, b""))
        else:
            await self._advance_cursor((EARLY_SHARDS, NO_DATA_ID))

    async def _list_batch(self, after: DataId, stop: DataId) -> list[ShardRow]:
        """Returns the rows of the next batch of shards between two data ids, both exclusive.

        A small shard is stored in its row, as `body`, and is verified here. The caller verifies those in files.
        """
        rows: list[ShardRow] = []
        file_bytes = 0
        while page := await self._check_shard_rows(after, stop):
            rows += page
            after = page[-1].data_id
            file_bytes += sum(row.payload_bytes for row in page if row.body is None)
            is_full = file_bytes >= _BATCH_BYTES or len(rows) >= _BATCH_SHARDS
            # A batch only serves to sort files, so one page is enough if it has none.
            if is_full or file_bytes == 0:
                break
        return rows

    async def _check_shard_rows(self, after: DataId, stop: DataId) -> list[ShardRow]:
        """Verifies and returns a page of the shard rows between two data ids, both exclusive.

        This is the only pass over all shards, so it also looks for those that belong elsewhere or have no record.
        """
        begun = trio.current_time()
        checked = await self._read_index(
            lambda index: index.check_shards(after, stop, _SHARDS_AT_A_TIME)
        )
        rows = [row for row, _ in checked]
        # This must happen before any delay, during which a repair could rewrite the row.
        corrupt = [row for row, is_intact in checked if not is_intact]
        for row in corrupt:
            self._rows.queue_repair(row, ROW_CORRUPT)
        if corrupt:
            await self._count_corrupt(corrupt)
        if rows:
            self._rows.cleanup.look_for_strays(rows)
            await self._registers.unreferenced.search_old(after, rows[-1].data_id)
        bytes_in_index = sum(row.payload_bytes for row in rows if row.body is not None)
        await self._wait_for_throttle(bytes_in_index, begun)
        return rows

    async def _locate(self, rows: Sequence[ShardRow]) -> list[_ShardFile]:
        """Returns these shards with their addresses. Without a medium, the time of writing serves as one."""
        if self._medium is None:
            return [_ShardFile(data_id_hlc(row.data_id), row) for row in rows]
        addresses = []
        for first in range(0, len(rows), _SHARDS_AT_A_TIME):
            begun = trio.current_time()
            addresses += await self._medium.locate(rows[first : first + _SHARDS_AT_A_TIME])
            await self._wait_for_throttle(0, begun)
        return [_ShardFile(address, row) for address, row in zip(addresses, rows, strict=True)]

    async def _check_next_files(self, files: deque[_ShardFile]) -> None:
        """Takes one large file or a group of small ones from the queue, and verifies them.

        A group is read in one call, which reports nothing. A file that fails there is checked again by itself.
        """
        begun = trio.current_time()
        max_group_bytes = min(_GROUP_BYTES, self._switch.speed * _GROUP_SECONDS)
        if self._medium is None or files[0].row.payload_bytes > max_group_bytes:
            await self._check_file(files.popleft().row)
            return
        group = []
        group_bytes = 0
        while files and group_bytes + files[0].row.payload_bytes <= max_group_bytes:
            row = files.popleft().row
            group.append(row)
            group_bytes += row.payload_bytes
        for suspect in await self._medium.find_suspects(group):
            await self._check_file(suspect)
            # That check has counted its own bytes and time.
            group_bytes -= suspect.payload_bytes
            begun = trio.current_time()
        await self._pace(group_bytes, begun)

    async def _check_file(self, row: ShardRow) -> None:
        """Verifies one shard file piece by piece, with a delay after each piece."""
        begun = trio.current_time()
        check = self._begin_check(row)
        try:
            while (moved := await check()) is not None:
                await self._pace(moved, begun)
                begun = trio.current_time()
        except ShardCorruptError, ShardMissingError:
            await self._count_corrupt([row])  # the check has queued it for repair

    async def _count_corrupt(self, rows: Sequence[ShardRow]) -> None:
        """Counts corrupt shards, except for those that are garbage, or were collected meanwhile."""
        bodies = [row.data_id for row in rows]
        self._checkpoint.corruptions += await self._read_index(
            lambda index: index.count_in_use(bodies)
        )

    async def _read_index[T](self, work: Callable[[SqlChecks[Any]], T]) -> T:
        """Runs `work` in a thread of low priority, on a connection of its own to the index."""

        def run() -> T:
            with low_priority(), closing(self._open_index()) as index:
                return index.run(work)

        return await self._threads.run(run, may_take_long=True)

    # -- the checkpoint

    def _now_ms(self) -> int:
        """Reads the wall clock, and adjusts the checkpoint if the clock has gone back."""
        now_ms = self._runtime.wall_ms()
        self._checkpoint.limit_to(now_ms)
        return now_ms

    async def _advance_cursor(self, cursor: ScrubCursor) -> None:
        """Records that everything before `cursor` is verified."""
        if self._checkpoint.reach(cursor, self._now_ms()):
            await self._estimate_total()
        self._save_if_due()

    def _save_if_due(self) -> None:
        if trio.current_time() > self._saved_at + _SAVE_SECONDS:
            self.save()

    async def _estimate_total(self) -> None:
        """Sets the checkpoint's total to the bytes that are done, plus those that the scan has yet to read."""
        checkpoint = self._checkpoint
        phase, after = checkpoint.cursor
        # The rows that are left cannot be counted cheaply, so their phase keeps its first estimate.
        if phase == OVER or (phase == ROWS and checkpoint.total):
            return
        early_stop = DataId(checkpoint.origin + b"\0")
        late_stop = DataId(checkpoint.newest + b"\0")

        def count_left(index: SqlChecks[Any]) -> int:
            if phase == ROWS:
                passes = 2 if self._medium else 1  # the index is read as a file, and row by row
                return passes * index.file_bytes() + index.shard_bytes(NO_DATA_ID, late_stop)
            if phase == LATE_SHARDS:
                early = index.shard_bytes(NO_DATA_ID, early_stop)
                return index.shard_bytes(DataId(after), late_stop) + early
            return index.shard_bytes(DataId(after), early_stop)

        checkpoint.total = checkpoint.done + await self._read_index(count_left)

    def save(self) -> None:
        """Adds the checkpoint to the next commit."""
        self._saved_at = trio.current_time()
        self._commits.batch.ctl[SCRUB] = msgspec.msgpack.encode(self._checkpoint)
        self._commits.schedule()

    async def _pace(self, moved: int, begun: float) -> None:
        """Counts a verified piece, and waits for the throttle and until the next piece is due."""
        due = self._add_progress(moved, begun)
        await self._wait_for_throttle(moved, begun)
        await self._wait(due - trio.current_time())

    def _add_progress(self, moved: int, begun: float) -> float:
        """Counts verified bytes, and returns the Trio time at which the next piece is due, which in a window is now."""
        self._checkpoint.done += moved
        _VERIFIED.add(moved)
        if self._switch.scrub_window is not None:
            return begun
        return begun + self._checkpoint.spacing_seconds(moved, self._now_ms(), self._period_ms)

    async def _wait_for_throttle(self, moved: int, begun: float) -> None:
        """Waits as long as the throttle requires after a piece, and counts both as working time."""
        late = self._checkpoint.late_seconds(self._now_ms(), self._period_ms)
        settings = self._switch.settings
        was_paused = self._switch.is_paused
        await self._throttle.pause(Priority.SCRUB, begun, moved=moved, late_seconds=late)
        # An operator's pause is no working time, and new settings may mean that there was one.
        if self._switch.settings is settings and not was_paused:
            self._checkpoint.note_work(trio.current_time() - begun)

    async def _wait(self, seconds: float) -> None:
        """Sleeps for `seconds` or until the settings change, then waits while work is paused or the window is closed.

        Raises _RequestedError if a new scan has been requested.
        """
        self._raise_if_requested()  # the settings may have changed since the last wait
        while True:
            await self._switch.sleep(seconds)
            await self._switch.wait_running()
            self._raise_if_requested()
            seconds = self._switch.closed_seconds(self._now_ms())
            if not seconds or self._checkpoint.is_serving_request:
                return

    def _raise_if_requested(self) -> None:
        """Raises _ScanRequestedError if the cluster's request for a scan is not the one that this scan serves."""
        if self._is_requested:
            raise _ScanRequestedError

    @property
    def _is_requested(self) -> bool:
        is_known = self._switch.settings is not None
        return is_known and self._switch.scrub_request != self._checkpoint.request

"""Verifies all data on a drive once per scrub period, at an even rate, or at full speed within a window.

Corrupt shards, shards whose file is missing, and referenced shards that the drive lacks are added to the repair queue.
Corrupt rows become missing rows. Old shards to which no local record refers get a reference check. The index and the
other files are read from the disk first, while the page cache may still have what the disk has lost (ADR 88).
"""

from collections import deque
from collections.abc import Callable, Sequence
from contextlib import closing
from operator import itemgetter
from typing import Any, TypeVar

import msgspec
import trio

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

_T = TypeVar("_T")
_decoder = msgspec.msgpack.Decoder(ScrubCheckpoint)
_VERIFIED = CounterMeter("scrub_verified_bytes_total", "Bytes that the scrubbers have verified.")


class _RequestedError(Exception):
    """An operator has requested a new scan."""


class Scrubber:
    """Implements DriveScrubber. Each scan ends within `period_seconds`, unless the drive cannot keep up."""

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
        self._loss_ms = 0  # the hybrid time of the last cut, which may have taken new shards too

    def status(self) -> ScrubStatus:
        """See DriveScrubber."""
        return self._checkpoint.status(self._now_ms(), self._period_ms, self._switch.scrub_window)

    def start_now(self) -> None:
        """See DriveScrubber."""
        self._checkpoint.request = RESTART
        self.save()
        self._switch.wake()

    def check_rows_again(self) -> None:
        """See DriveScrubber."""
        self._loss_ms = self._registers.clock.hybrid_ms()
        if self._checkpoint.file_cursor:  # this scan has yet to reach them
            self._checkpoint.is_urgent = True
            self._switch.wake()
        else:
            self.start_now()

    async def run(self) -> None:
        """Scans the drive repeatedly. After a DriveError, OSError or apsw.Error, another call resumes the scan."""
        while True:
            try:
                await self._wait(0)
                if self._checkpoint.cursor[0] == OVER:
                    await self._wait_for_next()
                    await self._begin()
                await self._scan()
            except _RequestedError:
                # the scan must cover what is written during a pause
                await self._switch.wait_running()
                await self._begin()

    async def _wait_for_next(self) -> None:
        while True:
            now_ms = self._now_ms()
            next_ms = self._checkpoint.next_ms(self._period_ms, self._switch.scrub_window)
            if now_ms >= next_ms:
                return
            await self._wait((next_ms - now_ms) / 1000)

    async def _begin(self) -> None:
        await self._rows.commit_deferred()
        ends = await self._read(SqlChecks.ends)
        now_ms = self._now_ms()
        rng = self._runtime.rng
        self._checkpoint.begin(now_ms, self._switch.scrub_request, ends, rng)
        self._checkpoint.file_cursor = FIRST_FILE if self._medium else None
        await self._count()
        self.save()

    async def _scan(self) -> None:
        checkpoint = self._checkpoint
        while self._medium and checkpoint.file_cursor:
            await self._check_piece(self._medium, checkpoint.file_cursor)
        while checkpoint.cursor[0] == ROWS:
            await self._check_rows(RowKey(checkpoint.cursor[1]))
        while checkpoint.cursor[0] != OVER:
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
        checkpoint.total += piece.size - piece.index_bytes  # `_count` knows only the latter
        self._save_if_due()
        await self._pause(piece.size, begun)

    async def _check_rows(self, start: RowKey) -> None:
        """Verifies a page of registers."""
        begun = trio.current_time()
        holdings = self._acceptor.holdings
        old_ms = max(self._registers.clock.hybrid_ms() - _LATE_SHARD_MS, self._loss_ms)
        page = await self._read(
            lambda index: index.check_heads(start, _ROWS_AT_A_TIME, holdings, old_ms)
        )
        for row in page.bad_rows:
            self._registers.read_again(row)
        for row, rowid in page.bad_bodies:
            self._registers.note_bad_body(row, rowid)
        dead = self._acceptor.control.dead
        lacking = {
            data_id: (owner, position)
            for data_id, (owner, position) in page.lacking.items()
            if bucket_of(owner) not in dead
        }
        for data_id, (owner, position) in lacking.items():
            self._rows.add_lacking(data_id, owner, position)
        self._checkpoint.corruptions += len(page.bad_rows) + len(page.bad_bodies) + len(lacking)
        await self._pause(page.size, begun)
        is_last = page.next is None
        await self._reach(
            (LATE_SHARDS, self._checkpoint.origin) if is_last else (ROWS, page.next or b"")
        )

    async def _check_shards(self, phase: int, after: bytes) -> None:
        """Verifies the next batch of shards, or the rest of one that was interrupted."""
        begun = trio.current_time()
        checkpoint = self._checkpoint
        is_early = phase == EARLY_SHARDS
        resumed = checkpoint.batch
        last, address = resumed or (checkpoint.origin if is_early else checkpoint.newest, 0)
        rows = await self._list_batch(DataId(after), DataId(last + b"\0"))
        if not rows and not resumed:
            # The findings must be in the index before the status says that the check is over.
            await self._commits.committed(self._commits.newest)
            await self._reach((OVER, b"") if is_early else (EARLY_SHARDS, NO_DATA_ID))
            return
        last = rows[-1].data_id if rows else last
        checkpoint.batch = last, address
        if not resumed:
            in_index = sum(row.payload_bytes for row in rows if row.body is not None)
            await self._wait(self._add_progress(in_index, begun) - trio.current_time())
        located = await self._locate([row for row in rows if row.body is None])
        unchecked = [(start, row) for start, row in located if start >= address]
        files = deque(sorted(unchecked, key=itemgetter(0)))
        while files:
            checkpoint.batch = last, files[0][0]
            self._save_if_due()
            await self._check_next_files(files)
        await self._reach((phase, last))

    async def _list_batch(self, after: DataId, stop: DataId) -> list[ShardRow]:
        """Returns the rows of the next batch of shards, after verifying those shards that are stored in the index."""
        rows: list[ShardRow] = []
        file_bytes = 0
        while found := await self._check_shard_rows(rows[-1].data_id if rows else after, stop):
            rows += found
            file_bytes += sum(row.payload_bytes for row in found if row.body is None)
            if not 0 < file_bytes < _BATCH_BYTES or len(rows) >= _BATCH_SHARDS:
                break
        return rows

    async def _check_shard_rows(self, after: DataId, stop: DataId) -> list[ShardRow]:
        begun = trio.current_time()
        checked = await self._read(lambda index: index.check_shards(after, stop, _SHARDS_AT_A_TIME))
        # This must happen before any delay, during which a repair could rewrite the row.
        for row in (row for row, is_sound in checked if not is_sound):
            self._checkpoint.corruptions += 1
            self._rows.queue_repair(row, ROW_CORRUPT)
        if checked:
            self._rows.cleanup.look_for_strays([row for row, _ in checked])
            await self._registers.unreferenced.search_old(after, checked[-1][0].data_id)
        await self._yield(
            sum(row.payload_bytes for row, _ in checked if row.body is not None), begun
        )
        return [row for row, _ in checked]

    async def _locate(self, rows: Sequence[ShardRow]) -> list[tuple[int, ShardRow]]:
        """Returns the rows of shard files with their addresses. Without a medium, the time of writing serves as one."""
        if self._medium is None:
            return [(data_id_hlc(row.data_id), row) for row in rows]
        addresses = []
        for first in range(0, len(rows), _SHARDS_AT_A_TIME):
            begun = trio.current_time()
            addresses += await self._medium.locate(rows[first : first + _SHARDS_AT_A_TIME])
            await self._yield(0, begun)
        return list(zip(addresses, rows, strict=True))

    async def _check_next_files(self, files: deque[tuple[int, ShardRow]]) -> None:
        """Takes one large file or several small ones from the queue, and verifies them."""
        begun = trio.current_time()
        limit = min(_GROUP_BYTES, self._switch.speed * _GROUP_SECONDS)
        if self._medium is None or files[0][1].payload_bytes > limit:
            await self._check_file(files.popleft()[1])
            return
        rows = []
        size = 0
        while files and size + files[0][1].payload_bytes <= limit:
            rows.append(files.popleft()[1])
            size += rows[-1].payload_bytes
        for row in await self._medium.find_suspects(rows):
            await self._check_file(row)
            size -= row.payload_bytes
            begun = trio.current_time()
        await self._pause(size, begun)

    async def _check_file(self, row: ShardRow) -> None:
        begun = trio.current_time()
        check = self._begin_check(row)
        try:
            while (moved := await check()) is not None:
                await self._pause(moved, begun)
                begun = trio.current_time()
        except (ShardCorruptError, ShardMissingError):
            # It is in the repair queue now, unless it was collected meanwhile.
            self._checkpoint.corruptions += (
                await self._rows.find(row.data_id, row.position) is not None
            )

    async def _read(self, work: Callable[[SqlChecks[Any]], _T]) -> _T:
        def run() -> _T:
            with low_priority(), closing(self._open_index()) as index:
                return index.run(work)

        return await self._threads.run(run, may_take_long=True)

    # -- the checkpoint

    def _now_ms(self) -> int:
        """Reads the wall clock, and adjusts the checkpoint if the clock has gone back."""
        now_ms = self._runtime.wall_ms()
        self._checkpoint.limit_to(now_ms)
        return now_ms

    async def _reach(self, cursor: ScrubCursor) -> None:
        if self._checkpoint.reach(cursor, self._now_ms()):
            await self._count()
        self._save_if_due()

    def _save_if_due(self) -> None:
        if trio.current_time() > self._saved_at + _SAVE_SECONDS:
            self.save()

    async def _count(self) -> None:
        """Counts the bytes that the scan has yet to read."""
        (phase, key) = self._checkpoint.cursor
        origin = self._checkpoint.origin
        end = DataId(self._checkpoint.newest + b"\0")

        def count(index: SqlChecks[Any]) -> int:
            if phase == ROWS:
                passes = 2 if self._medium else 1  # as a file, and row by row
                return passes * index.file_bytes() + index.shard_bytes(NO_DATA_ID, end)
            if phase == LATE_SHARDS:
                early = index.shard_bytes(NO_DATA_ID, DataId(origin + b"\0"))
                return index.shard_bytes(DataId(key), end) + early
            return index.shard_bytes(DataId(key), DataId(origin + b"\0"))

        if phase != OVER and (phase != ROWS or not self._checkpoint.total):
            self._checkpoint.total = self._checkpoint.done + await self._read(count)

    def save(self) -> None:
        """Adds the checkpoint to the next commit."""
        self._saved_at = trio.current_time()
        self._commits.batch.ctl[SCRUB] = msgspec.msgpack.encode(self._checkpoint)
        self._commits.schedule()

    async def _pause(self, moved: int, begun: float) -> None:
        """Waits after reading `moved` bytes: as long as the throttle requires, and until the next piece is due."""
        due = self._add_progress(moved, begun)
        await self._yield(moved, begun)
        await self._wait(due - trio.current_time())

    def _add_progress(self, moved: int, begun: float) -> float:
        """Counts verified bytes, and returns the Trio time at which the next piece is due."""
        self._checkpoint.done += moved
        _VERIFIED.add(moved)
        if self._switch.scrub_window is not None:
            return begun
        return begun + self._checkpoint.spacing_seconds(moved, self._now_ms(), self._period_ms)

    async def _yield(self, moved: int, begun: float) -> None:
        """Waits as long as the throttle requires."""
        late = self._checkpoint.late_seconds(self._now_ms(), self._period_ms)
        settings = self._switch.settings
        was_paused = self._switch.is_paused
        await self._throttle.pause(Priority.SCRUB, begun, moved=moved, late_seconds=late)
        if self._switch.settings is settings and not was_paused:  # a pause is no working time
            self._checkpoint.note_work(trio.current_time() - begun)

    async def _wait(self, seconds: float) -> None:
        """Sleeps for `seconds` or until the settings change, then waits while work is paused or the window is closed.

        Raises _RequestedError if a new scan has been requested.
        """
        self._check_request()  # the settings may have changed since the last wait
        while True:
            await self._switch.sleep(seconds)
            await self._switch.wait_running()
            self._check_request()
            seconds = self._switch.closed_seconds(self._now_ms())
            if not seconds or self._checkpoint.is_serving_request:
                return

    def _check_request(self) -> None:
        is_known = self._switch.settings is not None
        if is_known and self._switch.scrub_request != self._checkpoint.request:
            raise _RequestedError

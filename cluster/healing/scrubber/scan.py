"""Verifies all data on a drive in every scrub period, at an even pace. Damaged shards enter the repair queue.

It finds damaged shards, shards without a file, shards that records name and the drive lacks, and damaged rows, which
become missing rows. For old shards that no record here names it adds reference checks. A damaged page of the index
takes the drive out, as it does when a client meets it.
"""

from collections.abc import Callable
from contextlib import closing
from typing import TypeVar

import msgspec
import trio

from cluster.base.ids import DataId, RowKey
from cluster.drives.drive import ScrubStatus, ShardCorruptError, ShardMissingError
from cluster.drives.index.check import IndexCheck
from cluster.drives.index.rows import ShardRow
from cluster.drives.local.directory import SCRUB
from cluster.drives.local.file_threads import low_priority
from cluster.drives.local.scrubbing import ScrubTarget
from cluster.drives.throttle import Priority
from cluster.healing.scrubber.progress import (
    EARLY_SHARDS,
    LATE_SHARDS,
    OVER,
    ROWS,
    ScrubCheckpoint,
    ScrubCursor,
)
from cluster.register.keys import bucket_of

_ROWS_AT_A_TIME = 64  # decoding them holds the interpreter's lock, for which clients wait
_SHARDS_AT_A_TIME = 64
_LATE_SHARD_MS = 60_000  # for so long after a PUT a shard may still be on its way
_SAVE_SECONDS = 60.0  # between two commits of the plan
_BEFORE_ALL = DataId(bytes(16))

_T = TypeVar("_T")
_decoder = msgspec.msgpack.Decoder(ScrubCheckpoint)


class _RequestedError(Exception):
    """Operators want a new scan now."""


class Scrubber:
    """Implements DriveScrubber. Each scan ends within `period_seconds`, unless the drive cannot keep up."""

    def __init__(self, drive: ScrubTarget, period_seconds: float) -> None:
        self._open_index, self._acceptor = drive.open_index, drive.acceptor
        self._registers, self._rows, self._shards = drive.registers, drive.rows, drive.shards
        self._commits, self._threads, self._runtime = drive.commits, drive.threads, drive.runtime
        self._throttle, self._switch = drive.throttle, drive.throttle.switch
        self._period_ms = int(period_seconds * 1000)
        self._plan = ScrubCheckpoint() if drive.saved is None else _decoder.decode(drive.saved)
        self._saved_at = trio.current_time()

    def status(self) -> ScrubStatus | None:
        """The state of the check; None: it has not begun."""
        if not self._plan.begun_ms:
            return None
        return self._plan.status(self._now_ms(), self._period_ms)

    def start_now(self) -> None:
        """See DriveScrubber."""
        self._plan.request = -1  # differs from every request of the cluster, so a new scan is due
        self.save()
        self._switch.wake()

    async def run(self) -> None:
        """Check everything again and again. Raises DriveError, OSError, apsw.Error; the next call goes on."""
        while True:
            try:
                await self._wait(0)
                if self._plan.cursor[0] == OVER:
                    await self._wait_for_next()
                    await self._begin()
                await self._scan()
            except _RequestedError:
                await self._switch.wait_running()  # so that it covers what is written until then
                await self._begin()

    async def _wait_for_next(self) -> None:
        while (now_ms := self._now_ms()) < (next_ms := self._plan.next_ms(self._period_ms)):
            await self._wait((next_ms - now_ms) / 1000)

    async def _begin(self) -> None:
        ends = await self._read(IndexCheck.ends)
        now_ms, rng = self._now_ms(), self._runtime.rng
        self._plan.begin(now_ms, self._switch.scrub_request, ends, rng)
        await self._count()
        self.save()

    async def _scan(self) -> None:
        plan = self._plan
        while plan.cursor[0] == ROWS:
            await self._check_rows(RowKey(plan.cursor[1]))
        while plan.cursor[0] != OVER:
            await self._check_shards(*plan.cursor)
        plan.finish()
        self.save()

    # -- the parts of a scan

    async def _check_rows(self, start: RowKey) -> None:
        """Check a page of registers."""
        begun, set_id = trio.current_time(), self._acceptor.set_id
        old_ms = self._registers.clock.hybrid_ms() - _LATE_SHARD_MS
        page = await self._read(
            lambda index: index.check_heads(start, _ROWS_AT_A_TIME, set_id, old_ms)
        )
        for row in page.bad_rows:
            self._registers.read_again(row)
        for row, rowid in page.bad_bodies:
            self._registers.drop_bad_body(row, rowid)
        dead, position = self._acceptor.control.dead, self._acceptor.position
        lacking = {d: row for d, row in page.lacking.items() if bucket_of(row) not in dead}
        if lacking:
            self._rows.add_lacking(lacking, position)
        self._plan.flaws += len(page.bad_rows) + len(page.bad_bodies) + len(lacking)
        await self._pause(page.size, begun)
        is_last = page.next is None
        await self._reach((LATE_SHARDS, self._plan.origin) if is_last else (ROWS, page.next or b""))

    async def _check_shards(self, phase: int, after: bytes) -> None:
        """Check the shards of some bodies, in the order in which they were written."""
        begun, is_early = trio.current_time(), phase == EARLY_SHARDS
        stop = DataId((self._plan.origin if is_early else self._plan.newest) + b"\0")
        found = await self._read(
            lambda index: index.check_shards(DataId(after), stop, _SHARDS_AT_A_TIME)
        )
        # At once, and not after a delay: by then a repair may have written the row anew.
        for row in (row for row, is_sound in found if not is_sound):
            self._plan.flaws += 1
            self._rows.withdraw(row, "the shard's row fails its checksum")
        if found:
            await self._registers.reference_checks.add_unreferenced(
                DataId(after), found[-1][0].data_id
            )
        for row, _ in found:
            if row.body is None:
                await self._check_file(row)
            else:
                await self._pause(row.payload_bytes, begun)
            await self._reach((phase, row.data_id))
            begun = trio.current_time()
        if not found:
            # The findings must be in the index before the status says that the check is over.
            await self._commits.committed(self._commits.newest)
            await self._reach((OVER, b"") if is_early else (EARLY_SHARDS, _BEFORE_ALL))

    async def _check_file(self, row: ShardRow) -> None:
        begun, check = trio.current_time(), self._shards.begin_check(row)
        try:
            while (moved := await check()) is not None:
                await self._pause(moved, begun)
                begun = trio.current_time()
        except (ShardCorruptError, ShardMissingError):
            # It is in the repair queue now, unless it was collected meanwhile.
            self._plan.flaws += await self._rows.find(row.data_id, row.position) is not None

    async def _read(self, work: Callable[[IndexCheck], _T]) -> _T:
        def run() -> _T:
            with low_priority(), closing(self._open_index()) as index:
                return work(index)

        return await self._threads.run(run, may_take_long=True)

    # -- the plan

    def _now_ms(self) -> int:
        """Read the wall clock, and adjust the plan if the clock has gone back."""
        now_ms = self._runtime.wall_ms()
        self._plan.limit_to(now_ms)
        return now_ms

    async def _reach(self, cursor: ScrubCursor) -> None:
        if self._plan.reach(cursor, self._now_ms()):
            await self._count()
        if trio.current_time() > self._saved_at + _SAVE_SECONDS:
            self.save()

    async def _count(self) -> None:
        """Count the bytes that the scan has yet to read."""
        (phase, key), origin = self._plan.cursor, self._plan.origin
        end = DataId(self._plan.newest + b"\0")

        def count(index: IndexCheck) -> int:
            if phase == ROWS:
                return index.file_bytes() + index.shard_bytes(_BEFORE_ALL, end)
            if phase == LATE_SHARDS:
                early = index.shard_bytes(_BEFORE_ALL, DataId(origin + b"\0"))
                return index.shard_bytes(DataId(key), end) + early
            return index.shard_bytes(DataId(key), DataId(origin + b"\0"))

        if phase != OVER and (phase != ROWS or not self._plan.total):
            self._plan.total = self._plan.done + await self._read(count)

    def save(self) -> None:
        """Have the next commit store the plan."""
        self._saved_at = trio.current_time()
        self._commits.batch.ctl[SCRUB] = msgspec.msgpack.encode(self._plan)
        self._commits.schedule()

    async def _pause(self, moved: int, begun: float) -> None:
        """Waits after reading `moved` bytes: as long as the throttle requires, and until the next piece is due."""
        plan, now_ms = self._plan, self._now_ms()
        plan.done += moved
        due = begun + plan.spacing_seconds(moved, now_ms, self._period_ms)
        late = plan.late_seconds(now_ms, self._period_ms)
        await self._throttle.pause(Priority.SCRUB, begun, moved=moved, late_seconds=late)
        await self._wait(due - trio.current_time())

    async def _wait(self, seconds: float) -> None:
        """Wait so long, unless the settings change, and until background work is not paused. Raises _RequestedError."""
        self._check_request()  # the settings may have changed since the last wait
        await self._switch.sleep(seconds)
        await self._switch.wait_running()
        self._check_request()

    def _check_request(self) -> None:
        is_known = self._switch.settings is not None
        if is_known and self._switch.scrub_request != self._plan.request:
            raise _RequestedError

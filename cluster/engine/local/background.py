"""The periodic jobs that only a drive in a directory has."""

import math
from collections.abc import Callable, Collection
from contextlib import suppress
from functools import partial
from typing import NamedTuple

import msgspec
import trio

from cluster.base.runtime import Runtime
from cluster.drives.disk_errors import DiskErrorKind
from cluster.drives.drive import FULL, UNLIMITED, DriveError, DriveState
from cluster.drives.throttle import Priority, Throttle
from cluster.engine.index.group_commit import GroupCommit
from cluster.engine.local.directory import DriveDirectory
from cluster.engine.local.file_system.file_ops import FileOps
from cluster.engine.local.file_system.file_threads import FileThreads
from cluster.engine.local.health import DriveHealth
from cluster.engine.local.ownership import TakenOverError
from cluster.engine.local.settings import DriveSettings
from cluster.engine.local.space.free_space import FreeSpace, JournalUsage
from cluster.engine.os_errors import IndexFault, StorageFailure, is_shortage
from cluster.engine.rows.shards import ShardRows

_LOG_SHARE = 128  # a log file is truncated when it exceeds 1/128 of the file system
_IDLE_LOG_BYTES = 16 << 20  # or when it exceeds this size on a drive without commits
# An index keeps this much of its free pages for new rows, but at most 1/256 of the file system.
_KEPT_BYTES = 4 << 20
_KEPT_SHARE = 256


class HolesUnsupported(msgspec.Struct, frozen=True):
    """Event: the file system of a drive cannot punch holes, so only the index can reuse the index's free pages."""

    path: str


class _Measurement(NamedTuple):
    """What the file systems of a drive report. Each pair holds the total and the free amount."""

    reclaimable_bytes: int  # the free pages of the index that still take space
    index_bytes: tuple[int, int] | None  # of the file system of an external index
    drive_bytes: tuple[int, int]
    journal: JournalUsage
    inodes: tuple[int, int]
    file_system: int
    disk: int


class DriveTasks:
    """Watches the directory and the free space of one drive, keeps its index small, and removes aborted files."""

    def __init__(
        self,
        directory: DriveDirectory,
        *,
        health: DriveHealth,
        commits: GroupCommit,
        rows: ShardRows,
        threads: FileThreads,
        files: FileOps,
        space: FreeSpace,
        settings: DriveSettings,
        writing: Collection[object],
        throttle: Throttle,
        runtime: Runtime,
    ) -> None:
        """`writing` holds the shards being written."""
        self._directory = directory
        self._health = health
        self._commits = commits
        self._rows = rows
        self._threads = threads
        self._files = files
        self._space = space
        self._settings = settings
        self._throttle = throttle
        self._runtime = runtime
        self._reclaimable = 0  # bytes, at the last measurement
        self._free_list_bytes: int | None = None  # likewise; None if the index was busy
        self._disk = 0  # see DriveUsage; it is looked up only once
        self._has_free_pages = trio.lowlevel.ParkingLot()
        self._writing = writing
        self._followed_batch = 0  # the last batch seen by follow_commits
        self._guarded_batch = 0  # the last batch seen by guard_directory
        self._checkpointed_batch = 0  # the last batch before the latest checkpoint
        self._discards: list[Callable[[], None]] = []
        self._discarded = trio.lowlevel.ParkingLot()

    async def guard_directory(self) -> None:
        """Takes the drive out of service if its directory has disappeared or been replaced.

        Outside the scrub window, the files of an idle drive are not examined, because that could wake its disk.
        """
        is_idle = self._guarded_batch == self._commits.durable
        self._guarded_batch = self._commits.durable
        may_sleep = is_idle and self._throttle.switch.closed_seconds(self._runtime.wall_ms()) > 0

        def check() -> tuple[DriveState, StorageFailure] | None:
            if self._directory.external_index and (
                reason := self._directory.external_index.check()
            ):
                return DriveState.WRONG, StorageFailure(reason, IndexFault.UNAVAILABLE)
            if may_sleep and self._directory.guard.is_unchanged():
                return None
            try:
                self._directory.ownership.check()
            except TakenOverError as error:
                return DriveState.WRONG, StorageFailure(str(error))
            except OSError:
                pass  # the guard tells what has happened to the directory
            self._directory.small_files.remember()  # while the page cache still has the new ones
            if fault := self._directory.guard.check():
                state, reason = fault
                return state, StorageFailure(reason)
            return None

        fault = await self._threads.run(check)
        if fault is None:
            return
        state, failure = fault
        if state is DriveState.FAULTY:
            self._health.fail(failure, DiskErrorKind.READ)
        else:
            self._health.take_out(state, failure.reason, failure.index_fault)

    def must_watch_space(self) -> bool:
        """Returns whether the free space needs frequent measurements even without commits."""
        return self._health.state in FULL or bool(self._writing)

    async def follow_commits(self) -> None:
        """Measures the free space, which other programs may take from an idle drive, and checkpoints the log."""
        is_idle = self._followed_batch == self._commits.durable
        self._followed_batch = self._commits.durable
        if is_idle and self._free_list_bytes is not None:
            await self._measure_disks()
        else:
            await self.measure()
        await self._checkpoint(is_idle=is_idle)

    async def measure(self) -> None:
        """Measures the free space and updates the drive's state accordingly. See FreeSpace."""
        free_list_bytes = None
        with suppress(DriveError):  # the index is busy; try again next time
            free_list_bytes = await self._rows.read(lambda index: index.spare_bytes())
        self._free_list_bytes = free_list_bytes
        await self._measure_disks()

    async def _measure_disks(self) -> None:
        """Like `measure`, but takes the size of the index's free list from the last measurement."""
        free_list_bytes = self._free_list_bytes
        committed = self._space.of_index.logged_bytes - self._commits.pending_body_bytes
        finished = self._space.list_finished(self._writing)
        try:
            # The file system is queried last, because the update clears the reservations.
            measured = await self._threads.run(partial(self._query_disks, free_list_bytes or 0))
        except OSError as error:
            if not is_shortage(error):  # a resource shortage is retried next time
                await self._leave_as_missing(error)
            return
        self._disk = measured.disk
        if free_list_bytes is not None:
            self._space.forget_shards(finished)
            self._update_space(measured, committed)
            if self._should_reclaim():
                self._has_free_pages.unpark_all()
        self._update_fullness()

    def _query_disks(self, free_list_bytes: int) -> _Measurement:
        """Asks the file systems for their sizes, given that of the index's free list. Blocks, and raises OSError."""
        directory = self._directory
        files = self._files
        return _Measurement(
            reclaimable_bytes=directory.free_pages.measure(free_list_bytes),
            index_bytes=files.free_bytes(directory.index_root)
            if directory.external_index
            else None,
            drive_bytes=files.free_bytes(directory.root),
            journal=directory.journal_usage,
            inodes=files.free_inodes(directory.root),
            file_system=files.file_system_id(directory.root),
            disk=self._disk or files.disk_id(directory.root),
        )

    async def _leave_as_missing(self, error: OSError) -> None:
        """Takes the drive out of service because its free space could not be measured."""
        if self._directory.external_index:
            await self.guard_directory()  # it tells which of the two disks has failed
        reason = f"{self._directory.root} is gone ({error.strerror}): mount the drive"
        self._health.take_out(DriveState.MISSING, reason)

    def _update_space(self, measured: _Measurement, committed: int) -> None:
        """Records a measurement. The free pages and the log count for the file system that holds the index."""
        self._reclaimable = max(0, measured.reclaimable_bytes - self._directory.free_pages.residue)
        update_drive = partial(
            self._space.update,
            *measured.drive_bytes,
            inodes=measured.inodes,
            file_system=measured.file_system,
            disk=measured.disk,
            journal=measured.journal,
        )
        if measured.index_bytes is None:
            update_drive(spare=self._reclaimable, committed=committed)
        else:
            update_drive(spare=0)
            total, free = measured.index_bytes
            self._space.of_index.update(total, free, self._reclaimable, committed=committed)

    def _update_fullness(self) -> None:
        """Switches the drive between ACTIVE and the states of a full drive, by the last measurement."""
        before = self._health.state
        state = self._space.decide_state(before)
        if state is before and state not in FULL:
            return
        full_index = None
        if self._directory.external_index and self._space.of_index.decide_state(before) in FULL:
            full_index = self._directory.index_root.parent
        self._health.set_fullness(state, lacks_inodes=self._space.lacks_inodes, index=full_index)

    def _kept_bytes(self) -> int:
        """Returns how many bytes of free pages the index keeps for new rows, rather than give them back."""
        usage = self._space.of_index.usage
        total = usage.total if usage else 0
        return min(_KEPT_BYTES, (total or UNLIMITED) // _KEPT_SHARE)

    def _should_reclaim(self) -> bool:
        return self._reclaimable > self._kept_bytes() and self._directory.free_pages.is_supported

    async def reclaim(self) -> None:
        """Waits until the index has enough free pages, and returns them to the file system in throttled steps."""
        while not self._should_reclaim():
            await self._has_free_pages.park()
        step = partial(self._directory.reclaim, self._kept_bytes() // 4)
        has_more = True
        while has_more:
            begun = trio.current_time()
            has_more = await self._threads.run(step, may_take_long=True)
            await self.measure()
            late = math.inf if self._space.is_short else 0.0
            await self._throttle.pause(Priority.CLEANUP, begun, late_seconds=late)
        if not self._directory.free_pages.is_supported:
            self._runtime.emit(HolesUnsupported(str(self._directory.index_root)))

    async def _checkpoint(self, *, is_idle: bool = False) -> None:
        """Checkpoints the log if enough of it is in use, and truncates its file if that has grown too large.

        `is_idle` says that nothing was committed during the last period. An idle or full drive empties its log.
        """
        if (usage := self._space.of_index.usage) is None:
            return
        # A replacement drive in a full erasure set must hold as much as the others, so its log must stay small.
        file_limit = (usage.total or UNLIMITED) // _LOG_SHARE
        used_limit = min(self._settings.checkpoint_bytes, file_limit // 2)
        if self._health.state in FULL:
            used_limit = 0  # reclaim every page of the log
        if is_idle:
            file_limit = min(file_limit, _IDLE_LOG_BYTES)
        if is_idle and not self._writing:
            used_limit = 0  # reads verify the pages of the database, but not those of the log
        durable = self._commits.durable
        if durable == self._checkpointed_batch:
            if not is_idle:
                return
            used_limit = (
                UNLIMITED  # nothing was committed, so only a large file calls for a checkpoint
            )
        checkpoint = partial(self._directory.checkpoint, used_limit, file_limit)
        if await self._threads.run(checkpoint, may_take_long=True):
            self._checkpointed_batch = durable
            await self.measure()  # the checkpoint may have freed space

    def discard_later(self, discard: Callable[[], None]) -> None:
        """Schedules a call that removes the file of an aborted stage."""
        self._discards.append(discard)
        self._discarded.unpark_all()

    async def follow_discards(self) -> None:
        """Waits for aborted stages, and removes their files."""
        while not self._discards:
            await self._discarded.park()
        await self.remove_discarded()

    async def remove_discarded(self) -> None:
        """Removes the files of aborted stages. Raises the first OSError, and retries the failed files next time."""
        discards = self._discards
        self._discards = []
        errors: list[OSError] = []

        def work() -> None:
            for discard in discards:
                try:
                    discard()
                except OSError as error:
                    self._discards.append(discard)
                    errors.append(error)

        if discards:
            await self._threads.run(work)
        if errors:
            raise errors[0]

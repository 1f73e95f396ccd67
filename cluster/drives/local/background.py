"""The periodic jobs that only a drive in a directory has."""

from collections.abc import Callable, Collection
from contextlib import suppress
from functools import partial

import trio

from cluster.drives.drive import FULL, UNLIMITED, DriveError, DriveState
from cluster.drives.index.group_commit import GroupCommit
from cluster.drives.local.directory import DriveDirectory
from cluster.drives.local.file_ops import FileOps
from cluster.drives.local.file_threads import FileThreads
from cluster.drives.local.free_space import FreeSpace
from cluster.drives.local.health import DriveHealth
from cluster.drives.local.settings import DriveSettings
from cluster.drives.os_errors import is_shortage
from cluster.drives.rows.shards import ShardRows

_LOG_SHARE = 128  # a log file is truncated when it exceeds 1/128 of the file system


class DriveTasks:
    """Watches the directory and the free space of one drive, checkpoints its log, and removes aborted files."""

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
    ) -> None:
        """`writing` holds the shards being written."""
        self._directory, self._health, self._commits, self._rows = directory, health, commits, rows
        self._threads, self._files, self._space = threads, files, space
        self._settings = settings
        self._writing = writing
        self._seen = 0  # the last batch seen by follow_commits
        self._checkpointed = 0  # the last batch before the latest checkpoint
        self._discards: list[Callable[[], None]] = []
        self._discarded = trio.lowlevel.ParkingLot()

    async def guard_directory(self) -> None:
        """Takes the drive out of service if its directory has disappeared or been replaced."""
        found = await self._threads.run(self._directory.guard.check)
        if found is not None:
            self._health.take_out(*found)

    async def follow_commits(self) -> None:
        """Measures free space and checkpoints the log after commits, during shard writes, and while the drive is full.

        An idle drive is still measured periodically, because other programs may fill the disk.
        """
        if self._health.state not in FULL and not self._writing:
            with trio.move_on_after(self._settings.guard_seconds):
                await self._commits.wait_beyond(self._seen)
        self._seen = self._commits.durable
        await self.measure()
        await self._checkpoint()

    async def measure(self) -> None:
        """Measures the free space and updates the drive's state accordingly. See FreeSpace."""
        root, files, spare = self._directory.root, self._files, None
        with suppress(DriveError):  # the index is busy; try again next time
            spare = await self._rows.read(lambda index: index.spare_bytes())
        try:  # query the file system last, because the update clears all reservations
            (total, free), inodes, file_system = await self._threads.run(
                lambda: (
                    files.free_bytes(root),
                    files.free_inodes(root),
                    files.file_system_id(root),
                )
            )
        except OSError as error:
            if not is_shortage(error):  # a resource shortage is retried next time
                reason = f"{root} is gone ({error.strerror}): mount the drive"
                self._health.take_out(DriveState.MISSING, reason)
            return
        if spare is not None:
            self._space.update(total, free, spare, inodes, file_system)
        state = self._space.decide_state(self._health.state)
        if state is not self._health.state or state in FULL:
            self._health.set_fullness(state, lacks_inodes=self._space.lacks_inodes)

    async def _checkpoint(self) -> None:
        if self._space.usage is None:
            return
        # A replacement drive in a full set must hold as much as the others, so its log must stay small.
        file_limit = (self._space.usage.total or UNLIMITED) // _LOG_SHARE
        limit = min(self._settings.checkpoint_bytes, file_limit // 2)
        if self._health.state in FULL:
            limit = 0  # reclaim every page of the log
        durable = self._commits.durable
        if durable != self._checkpointed and await self._threads.run(
            partial(self._directory.checkpoint, limit, file_limit), may_take_long=True
        ):
            self._checkpointed = durable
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
        discards, self._discards = self._discards, []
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

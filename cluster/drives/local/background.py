"""Runs the periodic tasks of a LocalDrive. An error of one of them may end the drive, never the node."""

from collections.abc import Awaitable, Callable, Collection, Sequence
from contextlib import suppress
from functools import partial
from typing import TypeAlias

import apsw
import trio

from cluster.base.runtime import Runtime
from cluster.base.supervision import run_isolated
from cluster.drives.drive import ANSWERING, FULL, UNLIMITED, DriveError, DriveState
from cluster.drives.index.group_commit import GroupCommit
from cluster.drives.local.directory import DriveFolder
from cluster.drives.local.file_ops import FileOps
from cluster.drives.local.file_threads import FileThreads
from cluster.drives.local.free_space import FreeSpace
from cluster.drives.local.health import DriveHealth
from cluster.drives.local.settings import DriveSettings
from cluster.drives.os_errors import ErrorClass, classify_error, describe_index_error, is_shortage
from cluster.drives.rows.shards import ShardRows

Chore: TypeAlias = Callable[[], Awaitable[None]]
_LOG_SHARE = 128  # the file system is so many times as large as the logs of its indexes may stay


class DriveTasks:
    """`run` it beside the drive."""

    def __init__(
        self,
        folder: DriveFolder,
        *,
        health: DriveHealth,
        commits: GroupCommit,
        rows: ShardRows,
        threads: FileThreads,
        files: FileOps,
        space: FreeSpace,
        runtime: Runtime,
        settings: DriveSettings,
        writing: Collection[object],
        chores: Sequence[tuple[float, Chore]],
    ) -> None:
        """`writing`: the shards that are being written now. `chores`: further tasks, each with its period in seconds.

        A task that has nothing to do waits until it has: a node that nobody uses must not keep a processor awake.
        """
        self._folder, self._health, self._commits, self._rows = folder, health, commits, rows
        self._threads, self._files, self._space = threads, files, space
        self._runtime, self._settings, self._chores = runtime, settings, chores
        self._writing = writing
        self._seen = 0  # the last batch that _follow_commits knows
        self._checkpointed = 0  # the last batch that the log was shortened after
        self._discards: list[Callable[[], None]] = []
        self._discarded = trio.lowlevel.ParkingLot()

    async def run(self) -> None:
        """Run until the drive is out of service, or cancelled."""
        settings = self._settings
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._repeat, settings.free_seconds, self._follow_commits)
            nursery.start_soon(self._repeat, settings.free_seconds, self._follow_discards)
            # Apart from the guard, which may hang itself.
            watch_seconds = min(settings.guard_seconds, settings.hung_seconds / 6)
            nursery.start_soon(self._repeat, watch_seconds, self._find_hung_calls)
            nursery.start_soon(self._repeat, settings.guard_seconds, self.guard_folder)
            for seconds, chore in self._chores:
                nursery.start_soon(self._repeat, seconds, chore)

    async def _repeat(self, seconds: float, chore: Chore) -> None:
        while self._health.state in ANSWERING:
            # Spread over the period, so that the drives of a node do not checkpoint at the same moment.
            await trio.sleep(seconds * (0.75 + self._runtime.rng.random() / 2))
            await self._run_chore(chore)

    async def _run_chore(self, chore: Chore) -> None:
        """Run one task once. An error of the disk takes the drive out; a bug is only reported."""

        async def work() -> None:
            try:
                await chore()
            except DriveError:
                return  # the index was busy, or the drive is out
            except (OSError, apsw.Error) as error:
                if classify_error(error) is ErrorClass.BROKEN:
                    is_file = isinstance(error, OSError)
                    self._health.fail(
                        f"the drive's files: {error}"
                        if is_file
                        else describe_index_error(error, "checked")
                    )

        name = f"{chore.__qualname__} of {self._folder.root}"
        await run_isolated(work, task=name, emit=self._runtime.emit)

    async def _find_hung_calls(self) -> None:
        """Take the drive out when a system call does not return: such a call reports no error."""
        seconds, what = self._threads.running.oldest(trio.current_time())
        if seconds > self._settings.hung_seconds:
            reason = f"{what} hung for more than {self._settings.hung_seconds:g} seconds"
            self._health.take_out(DriveState.HUNG, reason)

    async def guard_folder(self) -> None:
        """Take the drive out when its folder has gone, or is another one."""
        found = await self._threads.run(self._folder.guard.check)
        if found is not None:
            self._health.take_out(*found)

    async def _follow_commits(self) -> None:
        """Measure the free space and shorten the log after commits, and while shards are written or room is short.

        Other programs may fill the disk, too: so the space is measured now and then in any case.
        """
        if self._health.state not in FULL and not self._writing:
            with trio.move_on_after(self._settings.guard_seconds):
                await self._commits.wait_beyond(self._seen)
        self._seen = self._commits.durable
        await self.measure()
        await self._checkpoint()

    async def measure(self) -> None:
        """Measure the free space, and set the drive's state by it. See FreeSpace."""
        root, spare = self._folder.root, None
        with suppress(DriveError):  # the index is busy: the next measurement will tell
            spare = await self._rows.read(lambda index: index.spare_bytes())
        try:  # the disk is asked last: the update forgets all reservations
            (total, free), inodes = await self._threads.run(
                lambda: (self._files.free_bytes(root), self._files.free_inodes(root))
            )
        except OSError as error:
            if not is_shortage(error):  # after a shortage the next measurement will tell
                reason = f"{root} is gone ({error.strerror}): mount the drive"
                self._health.take_out(DriveState.MISSING, reason)
            return
        if spare is not None:
            self._space.update(total, free, spare, inodes)
        state = self._space.decide_state(self._health.state)
        if state is not self._health.state or state in FULL:
            self._health.set_fullness(state, lacks_inodes=self._space.lacks_inodes)

    async def _checkpoint(self) -> None:
        if self._space.usage is None:
            return
        # A new drive of a full set has to hold what the others hold: its log must not keep the space for that.
        file_limit = (self._space.usage.total or UNLIMITED) // _LOG_SHARE
        limit = min(self._settings.checkpoint_bytes, file_limit // 2)
        if self._health.state in FULL:
            limit = 0  # every page of the log counts now
        durable = self._commits.durable
        if durable != self._checkpointed and await self._threads.run(
            partial(self._folder.checkpoint, limit, file_limit), may_take_long=True
        ):
            self._checkpointed = durable
            await self.measure()  # the log may have given space back

    def discard_later(self, discard: Callable[[], None]) -> None:
        """Remove the file of an aborted stage, soon."""
        self._discards.append(discard)
        self._discarded.unpark_all()

    async def _follow_discards(self) -> None:
        while not self._discards:
            await self._discarded.park()
        await self.remove_discarded()

    async def remove_discarded(self) -> None:
        """Remove the files of aborted stages. Raises the first OSError; these files are tried again next time."""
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

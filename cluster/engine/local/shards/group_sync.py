"""Syncs the new shard files of a slow drive in groups, so that they share its seeks and cache flushes (ADR 91).

The files that are completed while one group is being synced form the next, so a lone file waits for nothing. First the
data of all files is sent to the disk. Then all files and their directories are synced at the same time, which a file
system serves with one write to its journal. Each file still has its own fdatasync, and so its own error.
"""

from collections import deque
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from typing import Protocol

import attrs
import trio

from cluster.base.meters import CounterMeter
from cluster.base.threads import loop_calls
from cluster.drives.drive import DriveError
from cluster.engine.local.file_ops import FileOps
from cluster.engine.local.file_threads import FileThreads

_MAX_FILES = 64  # in one group; this bounds the time for which the first of them waits
# A slow sync adds one to a drive's score, and a fast one subtracts three. The drive therefore counts as slow if more
# than three quarters of its syncs are, which a busy CPU alone rarely causes.
_FAST_PENALTY, _SLOW_SCORE, _MAX_SCORE = 3, 6, 24
_CLOSED = "the drive is closed"

_GROUPS = CounterMeter(
    "shard_sync_groups_total", "Groups of shard files that slow drives have synced together."
)
_FILES = CounterMeter("shard_sync_group_files_total", "Shard files that were synced in groups.")


class UnsyncedFile(Protocol):
    """A complete file that is not durable yet. The methods block, and raise OSError or DriveError."""

    def write_back(self, *, wait: bool) -> None:
        """See FileOps."""
        ...

    def sync(self) -> float:
        """Makes the content durable, and returns the seconds that this took."""
        ...


@attrs.define(eq=False)
class _Member:
    file: UnsyncedFile
    directory: Path
    seconds: float | None = None  # of the file's sync, once it has succeeded
    error: OSError | DriveError | None = None
    done: trio.Event = attrs.field(factory=trio.Event)

    def sync(self) -> None:
        self.seconds = self.file.sync()


class GroupSync:
    """The syncs of one drive's shard files. Writers use `sync` if the drive `is_slow`, or else call `note_sync`."""

    def __init__(
        self,
        threads: FileThreads,
        files: FileOps,
        report: Callable[[OSError], DriveError],
        slow_seconds: float,
    ) -> None:
        """`report` gets every error, even if its writer has gone. See DriveSettings for `slow_seconds`."""
        self._threads, self._files, self._report = threads, files, report
        self._loop = loop_calls()
        self._slow_seconds, self._score = slow_seconds, 0 if slow_seconds else _MAX_SCORE
        self._waiting: deque[_Member] = deque()
        self._idle = trio.lowlevel.ParkingLot()
        self._is_running = False

    @property
    def is_slow(self) -> bool:
        """Whether syncs take so long that sharing them is worth the additional calls of threads."""
        return self._is_running and self._score >= _SLOW_SCORE

    def note_sync(self, seconds: float) -> None:
        """Takes note of how long the sync of a file took."""
        step = 1 if seconds >= self._slow_seconds else -_FAST_PENALTY
        self._score = max(0, min(self._score + step, _MAX_SCORE))

    async def sync(self, file: UnsyncedFile, directory: Path) -> None:
        """Makes a file and its entry in `directory` durable. Raises DriveError.

        The methods of `file` may still be called after a cancellation.
        """
        if not self._is_running:
            raise DriveError(_CLOSED)
        self._waiting.append(member := _Member(file, directory))
        self._idle.unpark_all()
        await member.done.wait()
        if isinstance(member.error, DriveError):
            raise member.error
        if member.error is not None:
            raise self._report(member.error) from member.error

    async def run(self) -> None:
        """Syncs one group after the other, until it is cancelled."""
        waiting, group = self._waiting, list[_Member]()
        self._is_running = True
        try:
            while True:
                while not waiting:
                    await self._idle.park()
                group = [waiting.popleft() for _ in range(min(len(waiting), _MAX_FILES))]
                if len(group) == 1:
                    await self._call(partial(self._sync_alone, group[0]), group)
                else:
                    await self._sync_together(group)
                self._note_group(group)
                # All writers go on in the same tick, so their rows share a commit.
                for member in group:
                    member.done.set()
                group = []
        finally:
            self._is_running = False
            for member in (*group, *waiting):
                member.error = DriveError(_CLOSED)
                member.done.set()
            waiting.clear()

    def _sync_alone(self, member: _Member) -> None:
        member.sync()
        self._files.sync_directory(member.directory)

    async def _sync_together(self, group: Sequence[_Member]) -> None:
        await self._call(partial(self._write_back, group), group)
        by_directory: dict[Path, list[_Member]] = {}
        for member in group:
            by_directory.setdefault(member.directory, []).append(member)
        async with trio.open_nursery() as nursery:
            for directory, members in by_directory.items():
                work = partial(self._files.sync_directory, directory)
                nursery.start_soon(self._call, work, members)
            for member in group:
                nursery.start_soon(self._call, member.sync, [member])

    def _note_group(self, group: Sequence[_Member]) -> None:
        if times := sorted(member.seconds for member in group if member.seconds is not None):
            self.note_sync(times[len(times) // 2])
        _GROUPS.add()
        _FILES.add(len(group))

    def _write_back(self, group: Sequence[_Member]) -> None:
        """Sends the data of all files to the disk before it waits for any, so that it is written in one pass."""
        for wait in (False, True):
            for member in group:
                self._attempt(partial(member.file.write_back, wait=wait), [member])

    async def _call(self, work: Callable[[], None], members: Sequence[_Member]) -> None:
        try:
            await self._threads.run(partial(self._attempt, work, members), is_group_sync=True)
        except DriveError as error:
            _fail(members, error)

    def _attempt(self, work: Callable[[], None], members: Sequence[_Member]) -> None:
        """Runs `work` in this thread for the members that depend on it, and fails them if it raises an error."""
        if all(member.error is not None for member in members):
            return  # another attempt could succeed for pages that are lost (I14)
        try:
            work()
        except DriveError as error:
            _fail(members, error)
        except OSError as error:
            _fail(members, error)
            self._loop.soon(self._note_error, error)  # even if this thread was abandoned

    def _note_error(self, error: OSError) -> None:
        self._report(error)


def _fail(members: Sequence[_Member], error: OSError | DriveError) -> None:
    for member in members:
        member.error = member.error or error

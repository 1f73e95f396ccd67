"""Syncs the new shard files of a slow drive in groups, so that they share its seeks and cache flushes (ADR 91).

First the data of all files of a group is sent to the disk. Then the files and their directories are synced at the same
time, which a file system serves with one write to its journal. Each file has its own fdatasync, and so its own error.

Few writers sync their own files, because the kernel merges their syncs well enough. Of many, one group is synced at a
time, and the files that are finished meanwhile form the next one.
"""

import queue
from collections import deque
from collections.abc import Callable, Sequence, Sized
from functools import partial
from pathlib import Path
from typing import Protocol

import attrs
import outcome
import trio

from cluster.base.meters import CounterMeter
from cluster.base.threads import loop_calls
from cluster.drives.drive import DriveError
from cluster.engine.local.file_system.file_ops import FileOps
from cluster.engine.local.file_system.file_threads import THREADS, FileThreads

_MAX_FILES = 32  # in one group; this bounds its duration and its threads
_MANY_SHARDS = 2 * THREADS + 1  # fewer are faster in two turns of the threads (measured)
# A slow sync adds one to a drive's score, and a fast one subtracts three. The drive therefore counts as slow if more
# than three quarters of its syncs are, which a busy CPU alone rarely causes.
_FAST_PENALTY = 3
_SLOW_SCORE = 6
_MAX_SCORE = 24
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
    """The syncs of one drive's shard files. Writers use `sync` if it `is_wanted`, or else call `note_sync`."""

    def __init__(
        self,
        threads: FileThreads,
        files: FileOps,
        report: Callable[[OSError], DriveError],
        writing: Sized,
        slow_seconds: float,
    ) -> None:
        """`report` gets every error, even if its writer has gone. `writing` holds the shards being written."""
        self._writing = writing
        self._threads = threads
        self._files = files
        self._report = report
        self._loop = loop_calls()
        self._slow_seconds = slow_seconds
        self._score = 0 if slow_seconds else _MAX_SCORE
        self._waiting: deque[_Member] = deque()
        self._arrived = trio.lowlevel.ParkingLot()
        self._is_running = False

    @property
    def is_slow(self) -> bool:
        """Whether syncs take as long as those of a hard disk."""
        return self._score >= _SLOW_SCORE

    @property
    def is_wanted(self) -> bool:
        """Whether a new file should be synced in a group."""
        return self._is_running and self.is_slow and len(self._writing) >= _MANY_SHARDS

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
        member = _Member(file, directory)
        self._waiting.append(member)
        self._arrived.unpark()
        await member.done.wait()
        if isinstance(member.error, DriveError):
            raise member.error
        if member.error is not None:
            raise self._report(member.error) from member.error

    async def run(self) -> None:
        """Syncs the groups, until it is cancelled."""
        waiting = self._waiting
        group = list[_Member]()
        self._is_running = True
        try:
            while True:
                while not waiting:
                    await self._arrived.park()
                group = [waiting.popleft() for _ in range(min(len(waiting), _MAX_FILES))]
                await self._run_group(group)
                group = []
        finally:
            self._is_running = False
            for member in (*group, *waiting):
                member.error = DriveError(_CLOSED)
                member.done.set()
            waiting.clear()

    async def _run_group(self, group: Sequence[_Member]) -> None:
        """Syncs a group in a thread, and then wakes its writers, each with its own error, if any."""
        try:
            await self._threads.run(partial(self._sync_group, group))
        except DriveError as error:
            _fail(group, error)
        self._note_group(group)
        for member in group:  # all go on in the same tick, so their rows share a commit
            member.done.set()

    def _sync_group(self, group: Sequence[_Member]) -> None:
        """Syncs each file of a group, and each of their directories once, all at the same time. Blocking."""
        by_directory: dict[Path, list[_Member]] = {}
        for member in group:
            by_directory.setdefault(member.directory, []).append(member)
        calls = [partial(self._attempt, member.sync, [member]) for member in group]
        calls += [
            partial(self._attempt, partial(self._files.sync_directory, directory), members)
            for directory, members in by_directory.items()
        ]
        if len(group) == 1:
            for call in calls:
                call()
        else:
            self._write_back(group)
            _call_together(calls)

    def _note_group(self, group: Sequence[_Member]) -> None:
        """Updates the meters, and judges the drive's speed by the median time of the group's syncs."""
        times = sorted(member.seconds for member in group if member.seconds is not None)
        if times:
            self.note_sync(times[len(times) // 2])
        _GROUPS.add()
        _FILES.add(len(group))

    def _write_back(self, group: Sequence[_Member]) -> None:
        """Sends the data of all files to the disk before it waits for any, so that it is written in one pass."""
        for wait in (False, True):
            for member in group:
                self._attempt(partial(member.file.write_back, wait=wait), [member])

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


def _call_together(calls: Sequence[Callable[[], None]]) -> None:
    """Makes each call in a thread of its own, as far as threads can be started, and waits for all of them."""
    results: queue.SimpleQueue[outcome.Outcome[None]] = queue.SimpleQueue()
    own = [calls[0]]
    for call in calls[1:]:
        try:
            trio.lowlevel.start_thread_soon(call, results.put)
        except RuntimeError, MemoryError:
            own.append(call)
    for call in own:
        results.put(outcome.capture(call))
    for result in [results.get() for _ in calls]:
        result.unwrap()

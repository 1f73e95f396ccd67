"""The background work for a journal: syncing it, rewriting it when that is due, and giving its space to data."""

import math
from collections.abc import Awaitable, Callable
from functools import partial

import apsw
import attrs
import msgspec
import trio

from cluster.base.supervision import Emit
from cluster.base.wakeups import Wakeup
from cluster.drives.disk_errors import DiskErrorKind
from cluster.drives.drive import UNLIMITED
from cluster.drives.throttle import BackgroundSwitch
from cluster.engine.index.group_commit import GroupCommit
from cluster.engine.index.sqlite import INDEX_FILE
from cluster.engine.local.file_system.file_threads import FileThreads
from cluster.engine.local.health import DriveHealth
from cluster.engine.local.index_damage.directory_interface import OpenDirectory
from cluster.engine.local.index_damage.journal.entries import JOURNAL_FILE
from cluster.engine.local.index_damage.journal.writer import RewriteInterruptedError
from cluster.engine.local.space.free_space import FreeSpace
from cluster.engine.local.space.garbage import GarbageCollector
from cluster.engine.os_errors import ErrorClass, classify_error, explain_index_error

JOURNAL_PENDING = "it is being written"
_NO_SPACE = (
    "the data needs its space. It returns by itself after 2.5 times the size of the index has become free beyond the "
    "drive's reserve. Until then, stop the node for a copy, or copy a snapshot of the file system"
)
_SLACK_BYTES = 8 << 20  # a journal may always be this much longer than its index, space permitting
_WAIT_SECONDS = 10.0  # the longest that a rewrite waits for the settings, or for garbage collection
_FIRST_RETRY_SECONDS = 2.0
_LAST_RETRY_SECONDS = 3600.0


class IndexRebuilt(msgspec.Struct, frozen=True):
    """Event: the index of a store of one drive was replaced by one from its journal."""

    path: str
    reason: str


class JournalNotWritten(msgspec.Struct, frozen=True):
    """Event: the journal cannot be written. The store serves, and keeps trying."""

    path: str
    reason: str


def is_too_long(journal: int, snapshot: int, free: int, *, is_short: bool) -> bool:
    """Returns whether a rewrite frees enough. All sizes are in bytes.

    Unless the drive is short of space, rewrites at most double the bytes that are written.
    """
    if is_short:
        return journal > snapshot * 5 // 4
    return journal > 2 * snapshot + min(_SLACK_BYTES, free // 16)


@attrs.define
class JournalTasks:
    """The two periodic jobs of a drive's journal."""

    _directory: OpenDirectory
    _commits: GroupCommit
    _threads: FileThreads
    _health: DriveHealth
    _space: FreeSpace
    _measure: Callable[[], Awaitable[None]]  # updates `_space`
    _garbage: GarbageCollector
    _switch: BackgroundSwitch
    _emit: Emit
    _woken: Wakeup = attrs.field(factory=Wakeup, init=False)
    _seen: int = attrs.field(default=0, init=False)
    _obstacle: str = attrs.field(default="", init=False)
    _retry_seconds: float = attrs.field(default=_FIRST_RETRY_SECONDS, init=False)
    _rebuilt_at: float = attrs.field(default=-math.inf, init=False)
    _changing: trio.Lock = attrs.field(factory=trio.Lock, init=False)  # the journal's files
    _away_until: float = attrs.field(default=-math.inf, init=False)  # after it has given way
    _away_seconds: float = attrs.field(default=_FIRST_RETRY_SECONDS, init=False)

    @property
    def problem(self) -> str:
        """Why the store has no current journal although it needs one, or ""."""
        journal = self._directory.journal
        if not journal.is_wanted or (journal.is_current and not journal.is_suspect):
            return ""
        if self._obstacle:
            return self._obstacle
        return "" if journal.is_current else JOURNAL_PENDING

    @property
    def _needs_rewrite(self) -> bool:
        """Whether the journal is outdated, may be damaged, or has kept deleted data for too long."""
        journal = self._directory.journal
        return not journal.is_current or journal.is_suspect or journal.is_due

    def report_opening(self) -> None:
        """Reports the damage that was found when the drive was opened, and a rebuild of its index."""
        prepared = self._directory.prepared
        if prepared.is_damage:
            self._health.report_error(DiskErrorKind.CHECKSUM, INDEX_FILE, prepared.rebuilt_because)
        if prepared.journal_error:
            self._health.report_error(prepared.journal_error, JOURNAL_FILE, "it cannot be read")
        if prepared.rebuilt_because:
            self._rebuilt_at = trio.current_time()
            self._emit(IndexRebuilt(str(self._directory.root), prepared.rebuilt_because))

    def wake(self) -> None:
        """Has `rewrite` look at the journal now."""
        self._woken.set()

    async def sync(self) -> None:
        """Makes the commits so far durable in the journal, and has it rewritten if that may be due."""
        journal = self._directory.journal
        is_idle = self._seen == self._commits.durable
        self._seen = self._commits.durable
        if journal.is_wanted:
            await self._threads.run(journal.sync)
            if not is_idle or self._needs_rewrite or self._obstacle:
                self.wake()

    async def give_way(self, size: int, *, in_index: bool) -> None:
        """Empties the journal if a shard of `size` bytes needs its space. Raises OSError or DriveError.

        Each time that this recurs within an hour of its return, the journal stays away twice as long.
        """
        if not self._space.displaces_journal(size, in_index=in_index):
            return
        async with self._changing:
            await self._measure()
            if not self._space.displaces_journal(size, in_index=in_index):
                return
            now = trio.current_time()
            if now > self._away_until + _LAST_RETRY_SECONDS:
                self._away_seconds = _FIRST_RETRY_SECONDS
            elif now > self._away_until:
                self._away_seconds = min(2 * self._away_seconds, _LAST_RETRY_SECONDS)
            self._away_until = now + self._away_seconds
            self._set_obstacle(_NO_SPACE)
            # The lock must be held until the files are gone, even if the write is cancelled.
            with trio.CancelScope(shield=True):
                await self._threads.run(self._directory.journal.cancel_rewrite, may_take_long=True)
                await self._threads.run(self._directory.journal.empty, may_take_long=True)
                await self._measure()

    async def rewrite(self) -> None:
        """Waits until it is woken, and rewrites the journal if that is due. Raises apsw.Error for a damaged index."""
        await self._woken.wait()
        journal = self._directory.journal
        while journal.errors:
            self._report_write_error(journal.errors.popleft())
        if journal.is_current and self._switch.settings is None:
            # What a rewrite must keep depends on whether background work is paused.
            await self._switch.sleep(_WAIT_SECONDS)
            self.wake()
            return
        if journal.is_current and journal.is_due:
            await self._collect_garbage()
        try:
            if journal.is_wanted:
                self._set_obstacle(await self._rewrite_if_due())
            self._retry_seconds = _FIRST_RETRY_SECONDS
            return
        except RewriteInterruptedError as error:
            self._set_obstacle(str(error) if journal.is_wanted else "")
        except OSError as error:
            self._report_write_error(error)
        except apsw.Error as error:
            # If the journal had the same fault, the drive would otherwise do nothing but rebuild its index.
            if journal.is_current and trio.current_time() > self._rebuilt_at + _LAST_RETRY_SECONDS:
                raise
            self._set_obstacle(explain_index_error(error, "read").reason)
        await trio.sleep(self._retry_seconds)
        self._retry_seconds = min(2 * self._retry_seconds, _LAST_RETRY_SECONDS)

    async def _collect_garbage(self) -> None:
        """Removes due garbage for up to ten seconds, so that deleted data stays out of the new journal.

        This matters for the small shards that became due while the node was stopped.
        """
        deadline = trio.current_time() + _WAIT_SECONDS
        has_more = True
        while has_more and trio.current_time() < deadline:
            has_more = await self._garbage.collect() is not None

    async def _rewrite_if_due(self) -> str:
        """Rewrites the journal step by step if it needs that or is too long. Returns what prevents it, or ""."""
        directory = self._directory
        journal = directory.journal
        snapshot = await self._threads.run(directory.measure_snapshot, may_take_long=True)
        if not self._needs_rewrite and not self._is_too_long(snapshot):
            return ""
        if not directory.repair.is_whole:
            return "the index has lost rows: see `storectl heal status`"
        decided_at = trio.current_time()
        await self._measure()
        if self._space.lacks_journal_space():
            return _NO_SPACE
        await self._threads.run(directory.check_totals, may_take_long=True)
        step = partial(directory.rewrite_journal, self._garbage.grace_ms)
        has_more = True
        while has_more:
            begun = trio.current_time()
            durable = self._commits.durable
            async with self._changing:
                if self._away_until > decided_at:  # it has given way to data meanwhile
                    return _NO_SPACE
                has_more = await self._threads.run(step, may_take_long=True)
            if journal.is_current and self._commits.durable > durable:
                await trio.sleep(min(trio.current_time() - begun, 0.1))  # clients get half the time
        return ""

    def _is_too_long(self, snapshot: int) -> bool:
        usage = self._space.usage
        free = usage.free if usage and usage.total else UNLIMITED
        stored = self._directory.journal.stored_bytes
        return is_too_long(stored, snapshot, free, is_short=self._space.is_short)

    def _report_write_error(self, error: OSError) -> None:
        if classify_error(error) is ErrorClass.BROKEN:
            self._health.report_error(DiskErrorKind.WRITE, JOURNAL_FILE, error)
        self._set_obstacle(f"it cannot be written ({error.strerror})")

    def _set_obstacle(self, obstacle: str) -> None:
        """Records why the journal cannot be written, or "" if it can, and emits an event for a new reason."""
        if obstacle and obstacle != self._obstacle:
            self._emit(JournalNotWritten(str(self._directory.root), obstacle))
        self._obstacle = obstacle

"""Garbage collection on a drive: superseded shards after their grace period, and the rows of deleted buckets."""

import math
from collections import OrderedDict
from collections.abc import Awaitable, Callable, Sequence
from functools import partial

import trio

from cluster.base.ids import DataId
from cluster.drives.throttle import Priority, Throttle
from cluster.engine.local.settings import DriveSettings
from cluster.engine.local.space.free_space import FreeSpace
from cluster.engine.rows.shards import ShardKey, ShardRows

# The polling interval during a change of the code, when the originals of the copies would soon fill a small drive.
_RECODING_SECONDS = 0.2
_MAX_NOTED = 4096
# Younger garbage may have a reader that has yet to ask for its first block, or that a gateway has yet to report.
_YOUNG_MS = 2000
# A read protects its body for this long. By then, a longer download has announced itself.
_READ_SECONDS = 5.0


class RecentBodies:
    """The bodies that were noted within the last `seconds`, or the latest 4,096 of them."""

    def __init__(self, seconds: float) -> None:
        self._seconds = seconds
        self._expiries: OrderedDict[DataId, float] = OrderedDict()  # Trio times, oldest first

    def note(self, body: DataId) -> None:
        """Adds a body, or renews it."""
        self._expiries[body] = trio.current_time() + self._seconds
        self._expiries.move_to_end(body)
        if len(self._expiries) > _MAX_NOTED:
            self._expiries.popitem(last=False)

    def has_any(self, bodies: Sequence[DataId]) -> bool:
        """Returns whether one of the bodies is recent."""
        now = trio.current_time()
        return any(self._expiries.get(body, now) > now for body in bodies)


class GarbageCollector:
    """The throttled garbage collector of one drive. Call `run` and `free_space` periodically."""

    def __init__(
        self,
        rows: ShardRows,
        unlink: Callable[[Sequence[ShardKey]], Awaitable[None]],
        set_aside: Callable[[Sequence[ShardKey]], Awaitable[None]],
        space: FreeSpace,
        settings: DriveSettings,
        throttle: Throttle,
        measure: Callable[[], Awaitable[None]],
        may_be_copied: Callable[[], bool],
        wall_ms: Callable[[], int],
    ) -> None:
        """`measure` updates `space`. `may_be_copied` says whether a live copy of the drive is a backup (ADR 110)."""
        self._rows = rows
        self._unlink = unlink
        self._throttle = throttle
        self._set_aside = set_aside
        self._space = space
        self._settings = settings
        self._measure = measure
        self._may_be_copied = may_be_copied
        self._wall_ms = wall_ms
        self._unpaused_ms = 0  # the wall time of the last collection outside a pause
        # These protect a body, and the other parts of its object, from an early removal.
        self.reads = RecentBodies(_READ_SECONDS)
        self.downloads = RecentBodies(settings.short_grace_ms / 1000)  # see Drive.stat_shard
        self._lock = trio.Lock()  # a shard must not be removed twice

    @property
    def grace_ms(self) -> int:
        """The grace period. It is shorter on a nearly full drive, and a pause extends it for a live copy."""
        settings = self._settings
        if self._space.is_short:
            return min(settings.read_grace_ms, settings.short_grace_ms)
        if self._throttle.switch.is_paused and self._may_be_copied():
            return settings.read_grace_ms + max(0, self._wall_ms() - self._unpaused_ms)
        return settings.read_grace_ms

    async def free_space_for(self, size: int, *, in_index: bool) -> None:
        """Removes garbage that nobody reads until a shard of `size` bytes fits. Raises as `run`."""
        is_needed = partial(self._space.is_tight, size, in_index=in_index)
        # Young garbage may have readers that are not known yet, so it is removed last.
        for age_ms in _YOUNG_MS, 0:
            await self._remove_unread(is_needed, age_ms)

    async def _remove_unread(self, is_needed: Callable[[], bool], age_ms: int) -> None:
        """Removes the oldest garbage that has this age, and no reader, for as long as that is needed.

        The lock is taken for one batch at a time, so a write does not wait for more space than it needs itself.
        """
        due_within_ms = self._settings.read_grace_ms - age_ms
        after_ms = -1
        while is_needed() and self._rows.may_have_garbage:
            async with self._lock:
                if not is_needed():
                    return
                groups = await self._rows.list_garbage(due_within_ms, after_ms)
                if not groups:
                    return
                unread = [
                    body for group in groups.values() if not self._is_read(group) for body in group
                ]
                batch = unread[: self._settings.collect_batch]
                if batch:
                    # The lock must be held until the rows are gone, even if the write is cancelled.
                    with trio.CancelScope(shield=True):
                        await self._rows.remove_garbage(batch, self._unlink)
                    await self._measure()
                if batch == unread:  # the rest of this page is being read
                    after_ms = max(groups)

    def _is_read(self, bodies: Sequence[DataId]) -> bool:
        return self.reads.has_any(bodies) or self.downloads.has_any(bodies)

    def has_work(self) -> bool:
        """Returns whether `run` may have something to do within `guard_seconds`, even if nothing is committed."""
        if self._rows.is_searching:
            return True
        return self._rows.may_be_due(self._early_ms + int(1000 * self._settings.guard_seconds))

    def can_free_space(self) -> bool:
        """Returns whether `free_space` may have something to do."""
        return self._needs_space() and self._rows.may_have_garbage

    async def free_space(self) -> None:
        """Removes garbage that nobody reads while the drive or its journal is short of space. Raises as `run`."""
        await self._remove_unread(self._needs_space, _YOUNG_MS)

    def _needs_space(self) -> bool:
        return self._space.is_short or self._space.lacks_journal_space()

    @property
    def _early_ms(self) -> int:
        """How long before its due time garbage is removed. It is negative if the grace period is extended."""
        return self._settings.read_grace_ms - self.grace_ms

    async def run(self) -> None:
        """Removes all garbage that is due, and goes on while bodies are being recoded. Raises DriveError or OSError."""
        await self._collect_due()
        while self._rows.is_recoding:
            await trio.sleep(_RECODING_SECONDS)
            await self._collect_due()

    async def _collect_due(self) -> None:
        """Takes a step of the search for unreferenced shards, and removes all due garbage in throttled batches."""
        await self._rows.search_unreferenced()
        begun = trio.current_time()
        while (late := await self.collect()) is not None:
            delays_moves = self._rows.cleanup.is_running
            priority = Priority.PARTITION_CLEANUP if delays_moves else Priority.CLEANUP
            await self._throttle.pause(priority, begun, late_seconds=late)
            begun = trio.current_time()

    async def collect(self) -> float | None:
        """Removes one batch of garbage, and returns how many seconds the rest is overdue, or None if none is due.

        On a nearly full drive, the grace period is shortened and remaining garbage counts as infinitely overdue.
        """
        if not self._throttle.switch.is_paused:
            self._unpaused_ms = self._wall_ms()
        settings = self._settings
        is_short = self._space.is_short
        early_ms = self._early_ms
        async with self._lock:
            late = await self._rows.collect(
                settings.collect_batch, self._unlink, early_ms=early_ms, set_aside=self._set_aside
            )
        return math.inf if is_short and late is not None else late

"""Garbage collection on a drive: superseded shards after their grace period, and the rows of deleted buckets."""

import math
from collections import OrderedDict
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from itertools import islice

import trio

from cluster.base.ids import DataId
from cluster.drives.throttle import Priority, Throttle
from cluster.engine.local.free_space import FreeSpace
from cluster.engine.local.settings import DriveSettings
from cluster.engine.rows.shards import ShardKey, ShardRows

# The polling interval during a change of the code, when the originals of the copies would soon fill a small drive.
_RECODING_SECONDS = 0.2
_MAX_NOTED_READS = 4096
# Younger garbage may have a reader that has yet to ask for its first block, or that a gateway has yet to report.
_YOUNG_MS = 2000
_STALLED_SECONDS = 5.0  # a download that has read nothing for this long yields to a write


class GarbageCollector:
    """The throttled garbage collector of one drive. Call `run` periodically."""

    def __init__(
        self,
        rows: ShardRows,
        unlink: Callable[[Sequence[ShardKey]], Awaitable[None]],
        set_aside: Callable[[Sequence[ShardKey]], Awaitable[None]],
        space: FreeSpace,
        settings: DriveSettings,
        throttle: Throttle,
        measure: Callable[[], Awaitable[None]],
    ) -> None:
        """`measure` updates `space`."""
        self._rows, self._unlink, self._throttle = rows, unlink, throttle
        self._set_aside, self._space, self._settings = set_aside, space, settings
        self._measure = measure
        self._last_reads: OrderedDict[DataId, float] = OrderedDict()  # Trio times, oldest first
        self._lock = trio.Lock()  # a shard must not be removed twice

    def note_read(self, body: DataId) -> None:
        """Protects a body, and the other parts of its object, from an early removal."""
        self._last_reads[body] = trio.current_time()
        self._last_reads.move_to_end(body)
        if len(self._last_reads) > _MAX_NOTED_READS:
            self._last_reads.popitem(last=False)

    async def free_space_for(self, size: int, *, in_index: bool) -> None:
        """Removes garbage that nobody reads until a shard of `size` bytes fits (ADR 119). Raises as `run`."""
        is_needed = partial(self._space.is_tight, size, in_index=in_index)
        for unread_seconds in self._settings.short_grace_ms / 1000, _STALLED_SECONDS:
            for age_ms in _YOUNG_MS, 0:
                await self._remove_unread(is_needed, age_ms, unread_seconds)

    async def _remove_unread(
        self, is_needed: Callable[[], bool], age_ms: int, unread_seconds: float
    ) -> None:
        """Removes the oldest garbage that has this age, and no recent read, for as long as that is needed."""
        async with self._lock:
            if not (is_needed() and self._rows.may_have_garbage):
                return
            groups = await self._rows.list_garbage(self._settings.read_grace_ms - age_ms)
            since = trio.current_time() - unread_seconds
            in_use = {body for body, at in self._last_reads.items() if at > since}
            unread = (body for group in groups if in_use.isdisjoint(group) for body in group)
            while is_needed() and (bodies := list(islice(unread, self._settings.collect_batch))):
                # The lock must be held until the rows are gone, even if the write is cancelled.
                with trio.CancelScope(shield=True):
                    await self._rows.remove_garbage(bodies, self._unlink)
                await self._measure()

    async def run(self) -> None:
        """Removes all garbage that is due, and goes on while bodies are being recoded. Raises DriveError or OSError."""
        await self._collect_due()
        if self._space.is_short:
            unread_seconds = self._settings.short_grace_ms / 1000
            await self._remove_unread(lambda: self._space.is_short, _YOUNG_MS, unread_seconds)
        while self._rows.is_recoding:
            await trio.sleep(_RECODING_SECONDS)
            await self._collect_due()

    async def _collect_due(self) -> None:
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
        settings, is_short = self._settings, self._space.is_short
        early_ms = max(0, settings.read_grace_ms - settings.short_grace_ms) if is_short else 0
        async with self._lock:
            late = await self._rows.collect(
                settings.collect_batch, self._unlink, early_ms=early_ms, set_aside=self._set_aside
            )
        return math.inf if is_short and late is not None else late

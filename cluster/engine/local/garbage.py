"""Garbage collection on a drive: superseded shards after their grace period, and the rows of deleted buckets."""

import math
from collections.abc import Awaitable, Callable, Sequence

import trio

from cluster.drives.throttle import Priority, Throttle
from cluster.engine.local.free_space import FreeSpace
from cluster.engine.local.settings import DriveSettings
from cluster.engine.rows.shards import ShardKey, ShardRows

# The polling interval during a change of the code, when the originals of the copies would soon fill a small drive.
_RECODING_SECONDS = 0.2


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
    ) -> None:
        self._rows, self._unlink, self._throttle = rows, unlink, throttle
        self._set_aside, self._space, self._settings = set_aside, space, settings

    async def run(self) -> None:
        """Removes all garbage that is due, and goes on while bodies are being recoded. Raises DriveError or OSError."""
        await self._collect_due()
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
        late = await self._rows.collect(
            settings.collect_batch, self._unlink, early_ms=early_ms, set_aside=self._set_aside
        )
        return math.inf if is_short and late is not None else late

"""Tracks the free space of erasure sets. Measurements run in the background, so a PUT never waits for one."""

import math
from collections.abc import Sequence
from contextlib import suppress

import trio

from cluster.base.ids import DriveId
from cluster.base.supervision import Background
from cluster.drives.drive import FULL, STAGING, Drive, DriveError, DriveState
from cluster.layout.document import Layout
from cluster.layout.placement import equally_safe_sets

MEASURED_SECONDS = 5.0  # minimum interval; a set is measured only on demand
REFUSAL_SECONDS = 60.0  # how long a drive that refused a shard is not offered one as large


class FreeSpaceMeter:
    """The free space on the fullest drive of each set, and the drives that are full."""

    def __init__(self) -> None:
        self._free: dict[int, int | None] = {}
        self._measured_at: dict[int, float] = {}
        self._full: set[DriveId] = set()  # drives that were full when they last answered
        self._refusals: dict[DriveId, tuple[int, float]] = {}  # shard size and Trio time
        self._layout: Layout | None = None
        self._siblings: dict[int, frozenset[int]] = {}  # cached for `_layout`

    def find_full(self, drives: Sequence[Drive]) -> int:
        """Returns a bitmap of the positions whose drives are out of space.

        A full drive that stops responding is still included, because it will be just as full when it returns.
        """
        full = 0
        for position, drive in enumerate(drives):
            state, drive_id = drive.state, drive.drive_id
            if state in FULL or state is DriveState.EXHAUSTED:
                self._full.add(drive_id)
            elif state in STAGING:
                self._full.discard(drive_id)
            if drive_id in self._full:
                full |= 1 << position
        return full

    def note_refusal(self, drive: Drive, shard_bytes: int) -> None:
        """Records that a drive had no space for a shard of this size. It may still accept smaller ones."""
        if drive.state in STAGING:
            self._refusals[drive.drive_id] = shard_bytes, trio.current_time()

    def find_refusing(self, drives: Sequence[Drive], shard_bytes: int) -> int:
        """Returns a bitmap of the positions whose drives recently refused a shard of at most `shard_bytes`."""
        refusing = 0
        for position, drive in enumerate(drives):
            if (refusal := self._refusals.get(drive.drive_id)) is not None:
                refused, at = refusal
                if shard_bytes >= refused and trio.current_time() - at < REFUSAL_SECONDS:
                    refusing |= 1 << position
        return refusing

    def siblings(self, layout: Layout, home: int) -> frozenset[int]:
        """Returns `equally_safe_sets(layout, home)`, cached until the layout changes."""
        if layout is not self._layout:
            self._layout, self._siblings = layout, {}
        if home not in self._siblings:
            self._siblings[home] = equally_safe_sets(layout, home)
        return self._siblings[home]

    def least(self, set_id: int, drives: Sequence[Drive], nursery: Background) -> int | None:
        """Returns the last measured free bytes, above the reserve, of the fullest drive that accepts shards.

        Returns None if there is no measurement yet or no drive reports its size. If the measurement is old, a new one
        is started in `nursery`.
        """
        now, sets = trio.current_time(), len(self._measured_at) or 1
        # Every PUT asks about all sets. However many there are, about one is measured in a second, and not all at once.
        interval = max(MEASURED_SECONDS, sets + set_id % sets)
        if now - self._measured_at.get(set_id, -math.inf) >= interval:
            self._measured_at[set_id] = now
            nursery.start_soon(self._measure, set_id, drives)
        return self._free.get(set_id)

    async def _measure(self, set_id: int, drives: Sequence[Drive]) -> None:
        """Queries all drives concurrently, and ignores those that do not respond within MEASURED_SECONDS."""
        found: list[int] = []

        async def ask(drive: Drive) -> None:
            with suppress(DriveError):
                status = await drive.status()
                if status.usage is not None and status.usage.total:
                    found.append(status.usage.available)

        with trio.move_on_after(MEASURED_SECONDS):
            async with trio.open_nursery() as nursery:
                for drive in drives:
                    if drive.state in STAGING:
                        nursery.start_soon(ask, drive)
        self._free[set_id] = min(found, default=None)

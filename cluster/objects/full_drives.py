"""Remembers which drives are full, or have refused a shard, so that new bodies avoid them."""

from collections.abc import Sequence

import trio

from cluster.base.ids import DriveId
from cluster.drives.drive import FULL, STAGING, Drive, DriveState

REFUSAL_SECONDS = 60.0  # how long a drive that refused a shard is not offered one as large


class FullDrives:
    """What one process knows about drives that lack space."""

    def __init__(self) -> None:
        self._full: set[DriveId] = set()  # drives that were full when they last answered
        self._refusals: dict[DriveId, tuple[int, float]] = {}  # shard size and Trio time

    def find_full(self, drives: Sequence[Drive]) -> int:
        """Returns a bitmap of the positions whose drives are out of space.

        A full drive that stops responding is still included, because it will be just as full when it returns.
        """
        full = 0
        for position, drive in enumerate(drives):
            state = drive.state
            drive_id = drive.drive_id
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

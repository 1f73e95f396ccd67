"""Remembers which drives are full, or have refused a shard, so that new bodies avoid them."""

from collections.abc import Sequence

import trio

from cluster.base.ids import DriveId
from cluster.drives.drive import FULL, STAGING, Drive, DriveState
from cluster.layout.position_set import PositionSet

REFUSAL_SECONDS = 60.0  # how long a drive that refused a shard is not offered one as large


class FullDrives:
    """What one process knows about drives that lack space."""

    def __init__(self) -> None:
        self._full: set[DriveId] = set()  # drives that were full when they last answered
        self._refusals: dict[DriveId, tuple[int, float]] = {}  # shard size and Trio time

    def find_full(self, drives: Sequence[Drive]) -> PositionSet:
        """Returns the positions whose drives are out of space.

        A full drive that stops responding is still included, because it will be just as full when it returns.
        """
        full = []
        for position, drive in enumerate(drives):
            state = drive.state
            drive_id = drive.drive_id
            if state in FULL or state is DriveState.EXHAUSTED:
                self._full.add(drive_id)
            elif state in STAGING:
                self._full.discard(drive_id)
            if drive_id in self._full:
                full.append(position)
        return PositionSet.of(full)

    def note_refusal(self, drive: Drive, shard_bytes: int) -> None:
        """Records that a drive had no space for a shard of this size. It may still accept smaller ones."""
        if drive.state in STAGING:
            self._refusals[drive.drive_id] = shard_bytes, trio.current_time()

    def find_refusing(self, drives: Sequence[Drive], shard_bytes: int) -> PositionSet:
        """Returns the positions whose drives recently refused a shard of at most `shard_bytes`."""
        refusing = []
        for position, drive in enumerate(drives):
            refusal = self._refusals.get(drive.drive_id)
            if refusal is None:
                continue
            refused_bytes, refused_at = refusal
            if shard_bytes >= refused_bytes and trio.current_time() - refused_at < REFUSAL_SECONDS:
                refusing.append(position)
        return PositionSet.of(refusing)

"""Remembers which drives are full or have refused a shard, and lets writes wait while they remove their garbage."""

from collections.abc import Sequence
from functools import partial

import trio

from cluster.base.ids import DriveId
from cluster.base.supervision import run_together
from cluster.drives.drive import FULL, STAGING, Drive, DriveState
from cluster.layout.position_set import PositionSet
from cluster.metadata.members import Members

REFUSAL_SECONDS = 60.0  # how long a drive that refused a shard is not offered one as large
_COLLECTION_SECONDS = 10.0  # the longest that a write waits for the removal of garbage
_POLL_SECONDS = 0.25


class FullDrives:
    """What one process knows about drives that lack space."""

    def __init__(self) -> None:
        self._full: set[DriveId] = set()  # drives that were full when they last answered
        self._refusals: dict[DriveId, tuple[int, float]] = {}  # shard size and Trio time
        self._lasting_garbage: dict[DriveId, int] = {}  # bytes for which a write has waited in vain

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

    async def wait_for_collection(self, drives: Sequence[Drive]) -> None:
        """Waits briefly while full drives remove their garbage, so that a write after deletions is not refused."""
        full = [drive for drive in drives if drive.state in FULL]
        await run_together(*(partial(self._wait_for_drive, drive) for drive in full))

    async def _wait_for_drive(self, drive: Drive) -> None:
        """Asking for the status makes a drive measure its space, and updates the state that this process knows."""
        garbage_bytes = 0
        with trio.move_on_after(_COLLECTION_SECONDS):
            while True:
                status = await drive.status()
                garbage_bytes = status.backlog.garbage_bytes or 0
                is_futile = garbage_bytes in {0, self._lasting_garbage.get(drive.drive_id)}
                if is_futile or status.state not in FULL:
                    return
                await trio.sleep(_POLL_SECONDS)
        self._lasting_garbage[drive.drive_id] = garbage_bytes  # such as that of running downloads

    async def require_record_space(self, members: Members) -> None:
        """Raises StorageFullError unless the drives have space for new records, or get it from their garbage."""
        if not members.takes_records:
            await self.wait_for_collection(members.drives)
            members.require_free_space()

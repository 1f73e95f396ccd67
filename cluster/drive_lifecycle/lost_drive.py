"""A placeholder for a drive that a forced recovery has abandoned, so that nothing uses it if it comes back."""

from msgspec.structs import replace

from cluster.drive_lifecycle.absent_drive import AbsentDrive
from cluster.drives.drive import Drive, DriveState, DriveStatus

_REASON = (
    "the drive was given up by a forced recovery, and does not return by itself: `storectl drive replace` gives its "
    "position to an empty disk, or to its own directory with a new index"
)


class LostDrive(AbsentDrive):
    """An AbsentDrive that consults the real drive only for its path."""

    def __init__(self, drive: Drive, set_id: int, position: int) -> None:
        status = DriveStatus(
            drive=drive.drive_id, path="-", set_id=set_id, position=position, usage=None,
            missing_shards=None, state=DriveState.MISSING, reason=_REASON,
        )  # fmt: skip
        super().__init__(status)
        self._drive = drive

    async def status(self) -> DriveStatus:
        """See Drive."""
        return replace(self._status, path=(await self._drive.status()).path)

"""A placeholder for a drive that a forced recovery has abandoned, so that nothing uses it if it comes back."""

from msgspec.structs import replace

from cluster.drive_lifecycle.absent_drive import AbsentDrive
from cluster.drives.drive import Drive, DriveStatus

_REASON = (
    "the drive was given up by a forced recovery, and does not return by itself: `storectl drive replace` gives its "
    "position to an empty disk, or to its own directory with a new index"
)


class LostDrive(AbsentDrive):
    """An AbsentDrive that consults the real drive only for its path."""

    def __init__(self, drive: Drive) -> None:
        super().__init__(DriveStatus.missing(drive.drive_id, _REASON))
        self._drive = drive

    async def status(self) -> DriveStatus:
        """See Drive."""
        return replace(self._status, path=(await self._drive.status()).path)

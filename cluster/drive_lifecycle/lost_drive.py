"""A placeholder for a drive that a forced recovery has abandoned, so that it never votes again."""

from collections.abc import Sequence

from msgspec.structs import replace

from cluster.drive_lifecycle.absent_drive import AbsentDrive
from cluster.drives.drive import Drive, DriveError, DriveState, DriveStatus
from cluster.erasure.shard_format import ShardHeader

_REASON = (
    "the drive was given up by a forced recovery, and does not return by itself: `storectl drive replace` gives its "
    "position to an empty disk, or to its own directory with a new index"
)


class LostDrive(AbsentDrive):
    """An AbsentDrive that consults the real drive only for its path, and for the files beside a lost index."""

    def __init__(self, drive: Drive) -> None:
        super().__init__(DriveStatus.missing(drive.drive_id, _REASON))
        self._drive = drive

    async def read_blocks(
        self,
        header: ShardHeader,
        first: int,
        lengths: Sequence[int],
        into: Sequence[memoryview] | None = None,
    ) -> Sequence[memoryview]:
        """See Drive."""
        return await self._require_faulty().read_blocks(header, first, lengths, into)

    async def read_digests(self, header: ShardHeader, stripes: int) -> bytes:
        """See Drive."""
        return await self._require_faulty().read_digests(header, stripes)

    def _require_faulty(self) -> Drive:
        """Returns the real drive if it is FAULTY, in which state it serves only its files. Else raises DriveError."""
        if self._drive.state is not DriveState.FAULTY:
            raise DriveError(_REASON)
        return self._drive

    async def status(self) -> DriveStatus:
        """See Drive."""
        return replace(self._status, path=(await self._drive.status()).path)

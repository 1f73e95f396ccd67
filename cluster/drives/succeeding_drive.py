"""A drive that has taken over a position, and lacks shards as yet: the drive before it still has them.

So a position that moves costs no redundancy. Registers are those of the new drive alone.
"""

from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from typing import TypeVar

from cluster.base.ids import DataId, DriveId
from cluster.drives.drive import ANSWERING, Drive, DriveError, DriveState, DriveStatus
from cluster.erasure.shard_format import ShardHeader
from cluster.register.remote_bodies import ReferenceCheck

_T = TypeVar("_T")


class SucceedingDrive:
    """See cluster.drives.drive.Drive."""

    def __init__(self, drive: Drive, former: Drive) -> None:
        self._drive, self._former = drive, former
        self.submit = drive.submit
        self.open_stage = drive.open_stage
        self.report_bad_shard = drive.report_bad_shard
        self.find_local = drive.find_local

    @property
    def drive_id(self) -> DriveId:
        """See Drive."""
        return self._drive.drive_id

    @property
    def state(self) -> DriveState:
        """See Drive."""
        return self._drive.state

    @property
    def cost(self) -> float:
        """See Drive."""
        return self._drive.cost

    async def read_blocks(
        self,
        header: ShardHeader,
        first: int,
        lengths: Sequence[int],
        room: memoryview | None = None,
    ) -> Sequence[memoryview]:
        """See Drive. `room` is not used: a drive that has failed might write there while the other one answers."""
        return await self._read(lambda drive: drive.read_blocks(header, first, lengths))

    async def read_digests(self, header: ShardHeader, stripes: int) -> bytes:
        """See Drive."""
        return await self._read(lambda drive: drive.read_digests(header, stripes))

    async def _read(self, read: Callable[[Drive], Awaitable[_T]]) -> _T:
        """Reads from the new drive, or from the former one where that cannot answer. Raises the new drive's error."""
        try:
            return await read(self._drive)
        except DriveError:
            if self._former.state in ANSWERING:
                with suppress(DriveError):
                    return await read(self._former)
            raise

    async def stat_shard(self, data_id: DataId, position: int) -> int | None:
        """See Drive."""
        return await self._drive.stat_shard(data_id, position)

    async def check_references(self, checks: Sequence[ReferenceCheck]) -> None:
        """See Drive."""
        await self._drive.check_references(checks)

    async def status(self) -> DriveStatus:
        """See Drive."""
        return await self._drive.status()

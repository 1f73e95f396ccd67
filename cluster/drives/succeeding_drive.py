"""Wraps a drive that has taken over a position but does not have all its shards yet.

Shard reads fall back to the previous drive, so moving a position never reduces redundancy. Register messages and writes
go only to the new drive.
"""

from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from typing import TypeVar

from cluster.base.ids import DataId, DriveId
from cluster.drives.drive import SERVING_FILES, Drive, DriveError, DriveState, DriveStatus
from cluster.drives.inflow import Inflow
from cluster.erasure.shard_format import ShardHeader
from cluster.register.remote_bodies import ReferenceCheck

_T = TypeVar("_T")


class SucceedingDrive:
    """A Drive that reads shards from its predecessor when it cannot supply them itself."""

    def __init__(self, drive: Drive, former: Drive) -> None:
        self.successor = drive
        self.former = former
        self.submit = drive.submit
        self.open_stage = drive.open_stage
        self.report_bad_shard = drive.report_bad_shard
        self.find_local = drive.find_local

    @property
    def drive_id(self) -> DriveId:
        """See Drive."""
        return self.successor.drive_id

    @property
    def state(self) -> DriveState:
        """See Drive."""
        return self.successor.state

    @property
    def inflow(self) -> Inflow | None:
        """See Drive."""
        return self.successor.inflow

    @property
    def cost(self) -> float:
        """See Drive."""
        return self.successor.cost

    async def read_blocks(
        self,
        header: ShardHeader,
        first: int,
        lengths: Sequence[int],
        into: Sequence[memoryview] | None = None,
    ) -> Sequence[memoryview]:
        """See Drive. `into` is ignored, because a failed read could still write to it during the fallback."""
        return await self._read(lambda drive: drive.read_blocks(header, first, lengths))

    async def read_digests(self, header: ShardHeader, stripes: int) -> bytes:
        """See Drive."""
        return await self._read(lambda drive: drive.read_digests(header, stripes))

    async def _read(self, read: Callable[[Drive], Awaitable[_T]]) -> _T:
        """Reads from the new drive, falling back to the previous one. If both fail, raises the new drive's error."""
        try:
            return await read(self.successor)
        except DriveError:
            if self.former.state in SERVING_FILES:
                with suppress(DriveError):
                    return await read(self.former)
            raise

    async def stat_shard(self, data_id: DataId, position: int) -> int | None:
        """See Drive."""
        return await self.successor.stat_shard(data_id, position)

    async def check_references(self, checks: Sequence[ReferenceCheck]) -> None:
        """See Drive."""
        await self.successor.check_references(checks)

    async def status(self) -> DriveStatus:
        """See Drive."""
        return await self.successor.status()

"""Wraps a drive that has taken over a position but does not have all its shards yet.

Shard reads fall back to the previous drive, so moving a position never reduces redundancy. Register messages and writes
go only to the new drive.
"""

from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress

from cluster.base.ids import DataId, DriveId
from cluster.drives.drive import SERVING_FILES, Drive, DriveError, DriveState, DriveStatus
from cluster.drives.inflow import Inflow
from cluster.erasure.shard_format import ShardHeader
from cluster.register.remote_bodies import ReferenceCheck


class ReplacementDrive:
    """A Drive that reads shards from the position's previous drive when the current one cannot supply them."""

    def __init__(self, drive: Drive, previous: Drive) -> None:
        self.current = drive
        self.previous = previous
        self.submit = drive.submit
        self.open_stage = drive.open_stage
        self.report_bad_shard = drive.report_bad_shard
        self.find_local = drive.find_local

    @property
    def drive_id(self) -> DriveId:
        """See Drive."""
        return self.current.drive_id

    @property
    def state(self) -> DriveState:
        """See Drive."""
        return self.current.state

    @property
    def inflow(self) -> Inflow | None:
        """See Drive."""
        return self.current.inflow

    @property
    def cost(self) -> float:
        """See Drive."""
        return self.current.cost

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

    async def _read[T](self, read: Callable[[Drive], Awaitable[T]]) -> T:
        """Reads from the new drive, falling back to the previous one. If both fail, raises the new drive's error."""
        try:
            return await read(self.current)
        except DriveError:
            if self.previous.state in SERVING_FILES:
                with suppress(DriveError):
                    return await read(self.previous)
            raise

    async def stat_shard(self, data_id: DataId, position: int) -> int | None:
        """See Drive."""
        return await self.current.stat_shard(data_id, position)

    async def check_references(self, checks: Sequence[ReferenceCheck]) -> None:
        """See Drive."""
        await self.current.check_references(checks)

    async def status(self) -> DriveStatus:
        """See Drive."""
        return await self.current.status()

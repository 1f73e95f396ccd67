"""A placeholder for a drive that is out of service. It can at most read shard files."""

import math
from collections.abc import Collection, Sequence

from msgspec.structs import replace

from cluster.base.clock import BALLOT_ZERO
from cluster.base.ids import DataId, DriveId
from cluster.drives.drive import CommitWatermark, DriveError, DriveState, DriveStatus, Stage
from cluster.engine.local.error_counter import ErrorCounter
from cluster.engine.local.shards.unindexed import UnindexedShards
from cluster.engine.rows.layout_copy import LayoutCopy
from cluster.erasure.shard_format import ShardHeader
from cluster.register.messages import NotVoting, ReplyTo, Request
from cluster.register.remote_bodies import ReferenceCheck
from cluster.state.locations import DriveLocation, parse_location


class AbsentDrive:
    """A Drive that never votes and never claims that a shard does not exist (I12)."""

    inflow = None
    cost = math.inf
    layout: LayoutCopy | None = None
    reference_checks = None
    outbox = None
    sync_checkpoints = None
    scan_cursors = None
    outdated_rows = None
    lost_rows = None
    incarnations = None
    is_in_sync = False
    lacks_rows = False
    fenced = BALLOT_ZERO
    instance = ""

    def __init__(self, status: DriveStatus, shards: UnindexedShards | None = None) -> None:
        """`status` holds the drive's state, such as MISSING or FAULTY, and the reason for it."""
        self._status = status
        self._shards = shards
        self.state_directory = ""  # see DriveStatus
        self.errors: ErrorCounter | None = None  # only a drive of this node has them

    @property
    def root(self) -> DriveLocation:
        """The last known location of the drive. A URL lacks its credentials."""
        return parse_location(self._status.path)

    @property
    def drive_id(self) -> DriveId:
        """The drive's id, as recorded on the other drives."""
        return self._status.drive

    @property
    def state(self) -> DriveState:
        """See Drive."""
        return self._status.state

    @property
    def reason(self) -> str:
        """Why the drive is not in service."""
        return self._status.reason

    def submit(self, request: Request, reply: ReplyTo) -> None:
        """See Drive."""
        del request
        reply(NotVoting(self._status.reason))

    def open_stage(self, header: ShardHeader, size_hint: int, *, for_repair: bool = False) -> Stage:
        """See Drive."""
        raise DriveError(self._status.reason)

    async def read_blocks(
        self,
        header: ShardHeader,
        first: int,
        lengths: Sequence[int],
        into: Sequence[memoryview] | None = None,
    ) -> Sequence[memoryview]:
        """See Drive."""
        if self._shards is None:
            raise DriveError(self._status.reason)
        return await self._shards.read_blocks(header, first, lengths)

    async def read_digests(self, header: ShardHeader, stripes: int) -> bytes:
        """See Drive."""
        if self._shards is None:
            raise DriveError(self._status.reason)
        return await self._shards.read_digests(header, stripes)

    def find_local(self, header: ShardHeader) -> None:
        """See Drive."""

    async def stat_shard(self, data_id: DataId, position: int) -> int | None:
        """See Drive."""
        raise DriveError(self._status.reason)

    async def check_references(self, checks: Sequence[ReferenceCheck]) -> None:
        """See Drive."""
        raise DriveError(self._status.reason)

    def report_bad_shard(self, header: ShardHeader, reason: str) -> None:
        """Discards the report, because there is no disk to write it to."""

    def exclude_unreferenced(self, bodies: Collection[DataId]) -> None:
        """Does nothing, because the repair queue is unavailable."""

    def drop_caches(self) -> None:
        """Does nothing, because there are no caches."""

    async def check_location(self) -> None:
        """Does nothing, because the drive is already out of service."""

    def check_rollback(self, watermark: CommitWatermark) -> None:
        """Does nothing, because the drive is already out of service."""

    async def status(self) -> DriveStatus:
        """See Drive."""
        errors = None if self.errors is None else self.errors.summarize()
        return replace(self._status, state_directory=self.state_directory, errors=errors)

"""Stands for a drive that cannot be opened: every request gets the reason as its error."""

import math
from collections.abc import Collection, Sequence
from pathlib import Path

from cluster.base.clock import BALLOT_ZERO
from cluster.base.ids import DataId, DriveId
from cluster.drives.drive import CommitWatermark, DriveError, DriveState, DriveStatus, Stage
from cluster.drives.rows.layout_copy import LayoutCopy
from cluster.erasure.shard_format import ShardHeader
from cluster.register.messages import NotVoting, ReplyTo, Request
from cluster.register.remote_bodies import ReferenceCheck


class AbsentDrive:
    """See cluster.drives.drive.Drive. An absent drive never votes, and never says that a shard does not exist."""

    cost = math.inf
    layout: LayoutCopy | None = None
    reference_checks = None
    watermark = None
    is_in_sync = False
    fenced = BALLOT_ZERO

    def __init__(self, status: DriveStatus) -> None:
        """`status`: MISSING, WRONG, HUNG or FAULTY, and why."""
        self._status = status

    @property
    def root(self) -> Path:
        """Where the folder is, or was."""
        return Path(self._status.path)

    @property
    def drive_id(self) -> DriveId:
        """The drive's identity, as the other drives remember it."""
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

    def open_stage(self, header: ShardHeader, size_hint: int, *, is_owed: bool = False) -> Stage:
        """See Drive."""
        raise DriveError(self._status.reason)

    async def read_blocks(
        self,
        header: ShardHeader,
        first: int,
        lengths: Sequence[int],
        room: memoryview | None = None,
    ) -> Sequence[memoryview]:
        """See Drive."""
        raise DriveError(self._status.reason)

    async def read_digests(self, header: ShardHeader, stripes: int) -> bytes:
        """See Drive."""
        raise DriveError(self._status.reason)

    def find_local(self, header: ShardHeader) -> None:
        """See Drive."""

    async def stat_shard(self, data_id: DataId, position: int) -> int | None:
        """See Drive."""
        raise DriveError(self._status.reason)

    async def check_references(self, checks: Sequence[ReferenceCheck]) -> None:
        """See Drive."""
        raise DriveError(self._status.reason)

    def report_bad_shard(self, header: ShardHeader, reason: str) -> None:
        """See Drive. The report is lost: there is no disk to write it to."""

    def forgive(self, bodies: Collection[DataId]) -> None:
        """See HostedDrive. Nobody knows what the drive owes."""

    def drop_caches(self) -> None:
        """See HostedDrive. The drive has none."""

    def check_rollback(self, watermark: CommitWatermark) -> None:
        """See HostedDrive. The drive is out of service already."""

    async def status(self) -> DriveStatus:
        """See Drive."""
        return self._status

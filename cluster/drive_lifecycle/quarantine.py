"""Makes a drive that has ended or was rolled back accessible to forced recovery (ADR 21).

Such a drive lacks votes, so it is FAULTY. It stays open nevertheless, because its node may have no other copy of the
layout, the operator needs to see what it still holds, and the forced layout that readmits it must be stored on it.
"""

from msgspec.structs import replace

from cluster.drive_lifecycle.absent_drive import AbsentDrive
from cluster.drives.drive import DriveStatus
from cluster.engine.local.kinds.indexed_drive import IndexedDrive
from cluster.engine.local.shards.unindexed import UnindexedShards
from cluster.register.anti_entropy import FindLacking, Sync
from cluster.register.messages import ReadBody, ReplyTo, Request


class QuarantinedDrive(AbsentDrive):
    """An AbsentDrive that still stores the layout and answers the survey requests of a forced recovery."""

    def __init__(
        self, drive: IndexedDrive, status: DriveStatus, shards: UnindexedShards | None
    ) -> None:
        """`drive` must have been opened with `quarantine`; `status` describes its fault."""
        super().__init__(replace(status, is_quarantined=True), shards)
        self._drive = drive
        self.layout = drive.layout
        drive.layout.is_believed = False
        self.fenced = drive.fenced
        self.instance = drive.instance

    def submit(self, request: Request, reply: ReplyTo) -> None:
        """See Drive. Body rows may be served to any reader, because the reader verifies their digests."""
        is_survey = isinstance(request, Sync | FindLacking) and request.is_survey
        if is_survey or isinstance(request, ReadBody):
            self._drive.submit(request, reply)
        else:
            super().submit(request, reply)

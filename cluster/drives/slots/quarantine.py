"""Shows a drive that was rolled back to a forced recovery, and to nothing else.

Such a drive has forgotten votes, so it is FAULTY. But it stays open: its node may have no other copy of the layout, the
operator has to see what it still holds, and the forced layout that takes it back has to reach it (ADR 21).
"""

from msgspec.structs import replace

from cluster.drives.drive import DriveStatus
from cluster.drives.local.drive import LocalDrive
from cluster.drives.slots.absent_drive import AbsentDrive
from cluster.register.anti_entropy import FindLacking, Sync
from cluster.register.messages import ReadBody, ReplyTo, Request


class QuarantinedDrive(AbsentDrive):
    """See cluster.drives.drive.Drive. It keeps the layout, and answers the survey of a forced recovery."""

    def __init__(self, drive: LocalDrive, status: DriveStatus) -> None:
        """`drive` must have been opened with `quarantine`; `status` describes its fault."""
        super().__init__(replace(status, is_quarantined=True))
        self._drive = drive
        self.layout, self.fenced = drive.layout, drive.fenced

    def submit(self, request: Request, reply: ReplyTo) -> None:
        """See Drive. A body row may be shown to anyone, because the reader checks its digest."""
        is_survey = isinstance(request, Sync | FindLacking) and request.is_survey
        if is_survey or isinstance(request, ReadBody):
            self._drive.submit(request, reply)
        else:
            super().submit(request, reply)

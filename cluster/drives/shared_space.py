"""Accounts for drives that share a file system or a disk."""

from collections import Counter
from collections.abc import Iterable, Sequence

from msgspec.structs import replace

from cluster.base.ids import DriveId
from cluster.drives.drive import DriveStatus


def divide_shared_space(statuses: Sequence[DriveStatus]) -> list[DriveStatus]:
    """Gives drives that share a file system equal parts of it, so that their sizes can be added up."""
    sharers = Counter(one.usage.file_system for one in statuses if one.usage is not None)

    def divide(status: DriveStatus) -> DriveStatus:
        usage = status.usage
        if usage is None or not usage.file_system:
            return status
        count = sharers[usage.file_system]
        total, free, available = (
            size // count for size in (usage.total, usage.free, usage.available)
        )
        return replace(status, usage=replace(usage, total=total, free=free, available=available))

    return [divide(status) for status in statuses]


def find_shared_disks(statuses: Iterable[DriveStatus]) -> dict[DriveId, int]:
    """Returns the id of the disk for each drive that is known to share it with another of these drives."""
    # A node of version 1.0 reports only the file system.
    disks = {one.drive: one.usage.disk or one.usage.file_system for one in statuses if one.usage}
    sharers = Counter(disks.values())
    return {drive: disk for drive, disk in disks.items() if disk and sharers[disk] > 1}

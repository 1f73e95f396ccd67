"""Accounts for drives that share a file system or a disk."""

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence

from msgspec.structs import replace

from cluster.base.ids import DriveId
from cluster.drives.drive import DriveStatus


def divide_shared_space(statuses: Sequence[DriveStatus]) -> list[DriveStatus]:
    """Gives drives that share a file system equal parts of it, so that their sizes can be added up."""
    sharers = Counter(status.usage.file_system for status in statuses if status.usage is not None)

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


def limit_shares(shares: Sequence[DriveStatus], listed: Mapping[DriveId, int]) -> list[DriveStatus]:
    """Keeps the results of `divide_shared_space` within the `listed` capacities while any drive reports no usage.

    The file system of such a drive is unknown, so the drives that share it with that drive have been given its part.
    """
    if all(status.usage is not None for status in shares):
        return list(shares)

    def limit(status: DriveStatus) -> DriveStatus:
        usage = status.usage
        capacity = listed.get(status.drive)
        if usage is None or capacity is None or usage.total <= capacity:
            return status
        free = usage.free * capacity // usage.total
        available = usage.available * capacity // usage.total
        return replace(status, usage=replace(usage, total=capacity, free=free, available=available))

    return [limit(status) for status in shares]


def find_shared_disks(statuses: Iterable[DriveStatus]) -> dict[DriveId, int]:
    """Returns the id of the disk for each drive that is known to share it with another of these drives.

    A drive with an external index needs two disks. They count as one, which can only understate the tolerance.
    """
    disks = _join({status.drive: _list_disks(status) for status in statuses})
    sharers = Counter(disks.values())
    return {drive: disk for drive, disk in disks.items() if sharers[disk] > 1}


def find_index_disks(statuses: Sequence[DriveStatus]) -> dict[DriveId, int]:
    """Returns the id of the disk for each drive that needs a disk with external indexes."""
    index_disks = {status.index.disk for status in statuses if status.index}
    needs = {
        status.drive: [disk for disk in _list_disks(status) if disk in index_disks]
        for status in statuses
    }
    return _join(needs)


def _list_disks(status: DriveStatus) -> list[int]:
    """Returns the ids of the disks that a drive needs: its own if that is known, and that of an external index."""
    disks = []
    if status.usage is not None:
        own = status.usage.disk or status.usage.file_system
        if own:
            disks.append(own)
    if status.index is not None:
        # The id is 0 for an unknown disk, so all unknown disks with indexes are assumed to be the same.
        disks.append(status.index.disk)
    return disks


def _join(needs: Mapping[DriveId, Sequence[int]]) -> dict[DriveId, int]:
    """Returns an id for each drive that needs a disk. Drives that are connected through disks get the same.

    `needs` has up to two disks for each drive. This is a union-find over the disks, in which each drive unites its two.
    """
    parents: dict[int, int] = {}

    def find(disk: int) -> int:
        while parents.get(disk, disk) != disk:
            disk = parents[disk]
        return disk

    for disks in filter(None, needs.values()):
        parents[find(disks[0])] = find(disks[-1])
    return {drive: find(disks[0]) for drive, disks in needs.items() if disks}

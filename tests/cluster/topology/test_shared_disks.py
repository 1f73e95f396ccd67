"""Drives on one disk count as one in the tolerance and in the warning."""

import pytest
from msgspec.structs import replace

from cluster.admin.redundancy import warn_of_redundancy
from cluster.drives.drive import DriveUsage
from cluster.rpc.messages import pack_status, unpack_status
from cluster.topology.remaining import remaining_tolerance
from tests.support.topology.drive_reports import LAYOUT, MISSING, status


def drives_on(disks):
    """Returns six drives with file systems of their own, as a peer reports them."""
    usages = [
        DriveUsage(total=1, free=1, available=1, file_system=n + 100, disk=disk)
        for n, disk in enumerate(disks)
    ]
    drives = [replace(status(number), usage=usage) for number, usage in enumerate(usages)]
    return [unpack_status(pack_status(one), one.drive) for one in drives]


def disks_to_lose(drives):
    return remaining_tolerance(LAYOUT, drives, can_read=True, can_write=True).disks


@pytest.mark.parametrize(
    ("disks", "tolerated", "warning"),
    [
        ((1, 2, 3, 4, 5, 6), 2, ""),
        ((0, 0, 0, 0, 0, 0), 2, ""),
        ((1, 1, 3, 4, 5, 6), 1, "2 drives are directories on one disk"),
        ((1, 1, 2, 2, 3, 3), 1, "the loss of at most 1 disk, and not of 2."),
        ((1, 1, 1, 2, 2, 2), 0, "2 directories, but not of a disk that they share."),
        ((1, 1, 1, 1, 1, 1), 0, "2 directories, but not of that disk."),
    ],
)
def test_drives_on_one_disk_count_as_one(disks, tolerated, warning):
    drives = drives_on(disks)
    assert disks_to_lose(drives) == tolerated
    found = warn_of_redundancy(LAYOUT, drives)
    assert warning in found if warning else not found


def test_a_failed_drive_uses_up_the_margin_for_a_shared_disk():
    assert disks_to_lose([*drives_on((1, 1, 2, 3, 4)), status(5, MISSING)]) == 0


def test_a_file_system_counts_if_its_disk_is_not_reported():
    usage = DriveUsage(total=1, free=1, available=1, file_system=7)
    assert disks_to_lose([replace(status(number), usage=usage) for number in range(6)]) == 0

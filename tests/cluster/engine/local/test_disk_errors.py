"""Disk errors are counted once per location, persist with the disk, and produce advice when they increase."""

from pathlib import Path

import pytest

from cluster.base.ids import DriveId
from cluster.drives.disk_errors import DiskErrorKind, ErrorHistory
from cluster.engine.local.error_counter import DiskErrorCounted
from cluster.engine.local.file_system.block_devices import name_device
from cluster.engine.local.file_system.mount_table import parse_mounts
from tests.cluster.engine.local.failing_writes import fail_writes
from tests.cluster.engine.local.slots import Machine

DAY = 86_400_000


@pytest.mark.parametrize(
    ("errors", "today", "expected"),
    [
        ([(365 * year, f"sector {year}") for year in range(12)], 365 * 11, (12, False)),
        ([(day, "one sector") for day in range(1000)], 999, (1, False)),
        ([(0, "format.json"), (365, "format.json")], 365, (2, False)),
        ([(0, f"scratch {n}") for n in range(9)], 0, (9, False)),
        ([(0, f"scratch {n}") for n in range(10)], 29, (10, True)),
        ([(0, f"scratch {n}") for n in range(10)], 30, (10, False)),
        ([(0, "a"), (7, "b"), (14, "c")], 14, (3, True)),
        ([(0, ""), (1, ""), (2, "")], 2, (3, True)),
        ([(9000, "a"), (9001, "b"), (9002, "c")], 5, (3, False)),
    ],
)
def test_errors_grow_if_they_are_many_or_keep_coming(errors, today, expected):
    history = ErrorHistory()
    for day, place in errors:
        history = history.add(DiskErrorKind.READ, place, "Input/output error", day * DAY)
    summary = history.summarize(today * DAY)
    assert (summary.read, summary.is_growing) == expected


async def counts(slots):
    errors = [(await drive.status()).errors for drive in slots.drives]
    return [one.read + one.write + one.checksum for one in errors]


async def test_errors_stay_with_the_disk_until_they_are_cleared(tmp_path):
    machine, renewed = Machine(tmp_path), DriveId(b"n" * 16)
    async with machine.open() as slots:
        for number in range(1000):
            slots.drives[0].health.report_error(DiskErrorKind.READ, f"page {number}", "EIO")
            slots.drives[1].health.report_error(DiskErrorKind.READ, "page 1", "EIO")
        assert 11 <= machine.count(DiskErrorCounted) <= 21
        opened, old = slots.drives[2], await fail_writes(slots, 2)
        assert await counts(slots) == [1000, 1, 1]
        await opened.wait_closed()
        await slots.add(machine.directory(2), renewed, replacing=old)
        await slots.remove(old)
    assert (tmp_path / "drive-faults.json").stat().st_size < 20_000
    async with machine.open() as slots:
        slots.drives[1].health.report_error(DiskErrorKind.READ, "page 1", "EIO")
        assert await counts(slots) == [1000, 1, 1]
        await slots.clear_errors(slots.drives[0].drive_id)
    async with machine.open() as slots:
        machine.directory(3).mkdir()
        await slots.add(machine.directory(3), DriveId(b"m" * 16))
        assert await counts(slots) == [0, 1, 1, 0]


def test_the_device_is_that_of_the_innermost_and_last_mount():
    table = parse_mounts(
        "1 3 8:16 / /x/a\\040b rw - xfs /dev/sdb rw\n2 1 0:9 / /x/a\\040b rw - btrfs /dev/sdc rw\n"
        "3 0 8:1 / / rw - ext4 /dev/sda1 rw\n4 3 0:7 / /x/a rw - tmpfs tmpfs rw\n"
        "5 3 0:8 / /form\ffeed rw - tmpfs  rw\n"
    )
    names = [name_device(Path(path), table) for path in ("/x/a b/drive", "/x/a", "/x/ab")]
    assert names == ["/dev/sdc", "", "/dev/sda1"]

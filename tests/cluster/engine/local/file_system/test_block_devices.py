"""The disk below a device is found in a directory that is laid out as Linux lays out /sys."""

import os

import pytest

from cluster.engine.local.file_system.block_devices import find_disk

# For each device: its minor number, and the devices that it is built on.
DEVICES = {
    "sda": (0, ()),
    "sda/sda1": (1, ()),
    "sda/sda2": (2, ()),
    "sdb": (16, ()),
    "sdb/sdb1": (17, ()),
    "volume": (30, ("sda/sda1", "sda/sda2")),
    "encrypted": (31, ("volume",)),
    "raid": (40, ("sda/sda2", "sdb/sdb1")),
    "volume-on-raid": (41, ("raid",)),
}


@pytest.mark.parametrize(
    ("device", "disk"),
    [(0, 0), (1, 0), (2, 0), (17, 16), (30, 0), (31, 0), (40, 40), (41, 40), (99, 99)],
)
def test_a_device_is_traced_to_its_only_disk(tmp_path, device, disk):
    numbers = tmp_path / "block"
    numbers.mkdir()
    for name, (minor, parts) in DEVICES.items():
        entry = tmp_path / name
        entry.mkdir()
        (entry / "dev").write_text(f"8:{minor}\n")
        (numbers / f"8:{minor}").symlink_to(entry)
        if "/" in name:
            (entry / "partition").touch()
        else:
            (entry / "slaves").mkdir()
        for part in parts:
            (entry / "slaves" / (tmp_path / part).name).symlink_to(tmp_path / part)
    assert find_disk(os.makedev(8, device), numbers) == os.makedev(8, disk)

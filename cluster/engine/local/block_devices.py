"""Finds the disk below a file system, as far as Linux describes it in /sys. Everything here blocks."""

import os
from pathlib import Path

_BLOCK_DEVICES = Path("/sys/dev/block")


def find_disk(device: int, block_devices: Path = _BLOCK_DEVICES) -> int:
    """Returns the number of the disk that holds a device, such as a disk partition or a logical or encrypted volume.

    A device that spans several disks, as a RAID does, counts as a disk itself. So does one that /sys does not describe.
    """
    try:
        entry = (block_devices / f"{os.major(device)}:{os.minor(device)}").resolve(strict=True)
        major, minor = (_descend(entry) / "dev").read_text().split(":")
        return os.makedev(int(major), int(minor))
    except (OSError, ValueError):
        return device


def _descend(entry: Path) -> Path:
    if (entry / "partition").exists():
        return _descend(entry.parent)
    below = {_descend(one.resolve()) for one in entry.glob("slaves/*")}
    return below.pop() if len(below) == 1 else entry

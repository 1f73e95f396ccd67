"""Finds the disk below a file system, as far as Linux describes it. Everything here blocks."""

import os
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

from cluster.base.presence import exists, is_visible, list_matching
from cluster.engine.local.file_system.mount_table import Mount, find_mount, read_mounts

_BLOCK_DEVICES = Path("/sys/dev/block")


def find_disk(device: int, block_devices: Path = _BLOCK_DEVICES) -> int:
    """Returns the number of the disk that holds a device, such as a disk partition or a logical or encrypted volume.

    A device that spans several disks, as a RAID does, counts as a disk itself. So does one that /sys does not describe.
    """
    try:
        entry = (block_devices / f"{os.major(device)}:{os.minor(device)}").resolve(strict=True)
        major, minor = (_descend(entry) / "dev").read_text().split(":")
        return os.makedev(int(major), int(minor))
    except OSError, ValueError:
        return device


def name_device(path: Path, mounts: Sequence[Mount] = ()) -> str:
    """Returns the block device of a path's file system, such as /dev/sdb1, or an empty string if it has none.

    Unlike the device number of a file, the mount table also serves for Btrfs, and for a file system that has failed.
    """
    with suppress(OSError):
        mount = find_mount(mounts or read_mounts(), Path(os.path.realpath(path)))
        if mount is not None and mount.source.startswith("/dev/"):
            return mount.source
    return ""


def is_rotational(path: Path) -> bool:
    """Returns whether a path is known to be on a hard disk. Many virtual disks claim to be one."""
    with suppress(OSError):
        name = name_device(path)
        has_device_file = name and is_visible(Path(name))  # a container may lack it
        disk = find_disk(Path(name).stat().st_rdev if has_device_file else path.stat().st_dev)
        flag = _BLOCK_DEVICES / f"{os.major(disk)}:{os.minor(disk)}/queue/rotational"
        return flag.read_text().strip() == "1"
    return False


def _descend(entry: Path) -> Path:
    """Follows a device's directory in /sys down to its disk. It stops at a device that spans several disks."""
    if exists(entry / "partition"):
        return _descend(entry.parent)
    below = {_descend(link.resolve()) for link in list_matching(entry / "slaves")}
    return below.pop() if len(below) == 1 else entry

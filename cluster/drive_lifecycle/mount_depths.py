"""Tells a new, empty volume from the empty directory that an unmounted disk leaves behind (I40, ADR 112).

Without its disk, a directory belongs to the file system above its mount point, and so lies at another depth in a file
system than it did. That also shows through the bind mount of a container. A Btrfs subvolume counts as a file system.
Unlike a device number or a UUID, the depth is the same on a new disk and on a new machine.
"""

import os
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path, PurePath

from cluster.engine.local.file_system.directory_calls import call_for_directories
from cluster.engine.local.file_system.mount_table import Mount, find_mount, read_mounts
from cluster.layout.members import MountDepth
from cluster.state.locations import DriveLocation

MountDepths = Mapping[str, MountDepth]  # by the configured path of a drive


def measure_depths(paths: Iterable[Path]) -> dict[str, MountDepth]:
    """Measures directories, which need not exist. One that hangs or has no known mount is left out. Blocking."""
    try:
        mounts = read_mounts()
    except OSError:
        return {}
    resolved = call_for_directories(lambda path: PurePath(os.path.realpath(path)), paths)
    depths = {_name(path): find_depth(mounts, real) for path, real in resolved.items()}
    return {path: depth for path, depth in depths.items() if depth is not None}


def find_depth(mounts: Sequence[Mount], resolved: PurePath) -> MountDepth | None:
    """Returns how many directories a path lies below its mount point, and below the top of its file system.

    The path must be free of symbolic links. The result is None if no mount covers it. Pure.
    """
    mount = find_mount(mounts, resolved)
    if mount is None:
        return None
    below_point = len(resolved.parts) - len(mount.point.parts)
    root_depth = len(mount.root.parts) - len(mount.subvolume.parts)
    return MountDepth(below_point, below_point + root_depth)


def select_depths(depths: MountDepths, paths: Iterable[Path]) -> dict[str, MountDepth]:
    """Returns the depths of those of the directories that have one. Pure."""
    return {name: depths[name] for name in map(_name, paths) if name in depths}


def find_unrecorded(locations: Iterable[DriveLocation], before: MountDepths) -> list[DriveLocation]:
    """Returns the locations at which the node is not known to have had a drive. A URL is never recorded. Pure."""
    return [location for location in locations if _name(location) not in before]


def find_unmounted(paths: Iterable[Path], before: MountDepths, now: MountDepths) -> list[Path]:
    """Returns the directories that lie deeper in their file system than they did, and so have lost a mount. Pure."""

    def is_deeper(name: str) -> bool:
        return name in before and name in now and now[name].is_deeper_than(before[name])

    return [path for path in paths if is_deeper(_name(path))]


def describe_unmounted(paths: Iterable[Path], before: MountDepths, now: MountDepths) -> str:
    """Returns why one of these empty directories may only lack its disk, or "" if all are mounted as before. Pure."""
    for path in map(_name, paths):
        if path not in before or now.get(path) != before[path]:
            return f"{path} holds no drive, and its disk does not seem to be mounted: mount it, or an empty one"
    return ""


def _name(location: DriveLocation) -> str:
    """Returns the key of a location in MountDepths."""
    return os.fsencode(str(location)).decode(errors="backslashreplace")  # MessagePack needs UTF-8

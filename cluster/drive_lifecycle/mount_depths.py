"""Tells a new, empty volume from the empty directory that an unmounted disk leaves behind (I40, ADR 112).

Without its disk, a directory belongs to the file system above its mount point, and so lies deeper in a file system than
it did. That also shows through the bind mount of a container. Unlike a device number or a UUID, the depth is the same
on a new disk and on a new machine.
"""

import os
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path, PurePath

from cluster.engine.local.directory_calls import call_for_directories
from cluster.engine.local.mount_table import Mount, find_mount, read_mounts
from cluster.layout.members import MountDepth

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
    """Returns the depth of a path without symbolic links, or None if the table does not cover it. Pure."""
    mount = find_mount(mounts, resolved)
    if mount is None:
        return None
    below_point = len(resolved.parts) - len(mount.point.parts)
    return MountDepth(below_point, below_point + len(mount.root.parts) - 1)


def select_depths(depths: MountDepths, paths: Iterable[Path]) -> dict[str, MountDepth]:
    """Returns the depths of those of the directories that have one. Pure."""
    return {name: depths[name] for name in map(_name, paths) if name in depths}


def describe_unmounted(paths: Iterable[Path], before: MountDepths, now: MountDepths) -> str:
    """Returns why one of these empty directories may only lack its disk, and the way out, or "". Pure.

    A directory of which `before` knows nothing must be a mount point.
    """
    for path in map(_name, paths):
        old, new = before.get(path), now.get(path)
        if new is None or (_is_deeper(new, old) if old is not None else new.below_mount_point):
            return (
                f"{path} holds no drive, and its disk does not seem to be mounted: mount it, or an empty one. To use "
                "the directory as it is, start the node with the setting node.replace_volumes=empty"
            )
    return ""


def _is_deeper(new: MountDepth, old: MountDepth) -> bool:
    return new.below_mount_point > old.below_mount_point or new.below_root > old.below_root


def _name(path: Path) -> str:
    return os.fsencode(path).decode(errors="backslashreplace")  # MessagePack needs UTF-8

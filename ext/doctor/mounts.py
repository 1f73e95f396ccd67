"""Judges the file systems on which a node's drives lie. This module performs no I/O."""

from collections import defaultdict
from collections.abc import Iterator, Sequence
from pathlib import PurePath

import attrs

from cluster.admin.api.diagnosis import CheckResult
from cluster.engine.local.file_system.mount_table import Mount, find_mount

_IN_MEMORY = frozenset({"tmpfs", "ramfs"})
_OVER_A_NETWORK = ("nfs", "cifs", "smb", "9p", "ceph", "glusterfs", "fuse.")
_WITHOUT_BARRIERS = frozenset({"nobarrier", "barrier=0", "volatile", "fsync=volatile"})
_FEW_INODES = 0.05  # of all


@attrs.frozen
class InspectedDrive:
    """A drive's path as configured and without symbolic links, and the inodes of its file system (0 if unlimited)."""

    path: str
    resolved: PurePath
    inodes: int
    free_inodes: int


def check_mounts(
    mounts: Sequence[Mount], drives: Sequence[InspectedDrive]
) -> Iterator[CheckResult]:
    """Yields the problems of each file system once, with all drives on it."""
    sharing: defaultdict[str, list[tuple[InspectedDrive, Mount]]] = defaultdict(list)
    for drive in drives:
        if mount := find_mount(mounts, drive.resolved):
            sharing[mount.device].append((drive, mount))
    for group in sharing.values():
        paths = ", ".join(drive.path for drive, _ in group)
        if len(group) > 1:
            yield CheckResult(
                "mounts",
                "warning",
                f"{paths} share one file system, so they fail together: "
                "give each drive its own disk",
            )
        yield from _check_file_system(paths, *group[0])


def _check_file_system(paths: str, drive: InspectedDrive, mount: Mount) -> Iterator[CheckResult]:
    if mount.kind in _IN_MEMORY:
        problem = f"{mount.kind} is in memory, so a restart of the machine loses all data on it"
        yield CheckResult("mounts", "error", f"{paths}: {problem}")
    elif mount.kind.startswith(_OVER_A_NETWORK):
        problem = (
            f"{mount.kind} may not honour fsync and locks as a local disk does: use XFS or ext4"
        )
        yield CheckResult("mounts", "warning", f"{paths}: {problem}")
    elif mount.point == PurePath("/"):
        problem = (
            "this is the root file system. Is a disk not mounted, or a container's volume missing?"
        )
        yield CheckResult("mounts", "warning", f"{paths}: {problem}")
    for option in sorted(mount.options & _WITHOUT_BARRIERS):
        problem = (
            f"with the mount option {option}, a power cut can lose acknowledged writes: remove it"
        )
        yield CheckResult("mounts", "error", f"{paths}: {problem}")
    if drive.free_inodes < drive.inodes * _FEW_INODES:
        problem = f"only {drive.free_inodes:,} of {drive.inodes:,} inodes are free: delete objects or add drives"
        yield CheckResult("mounts", "warning", f"{paths}: {problem}")

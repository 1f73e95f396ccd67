"""Judges the file systems on which a node's drives lie. This module performs no I/O."""

import re
from collections import defaultdict
from collections.abc import Iterator, Sequence
from pathlib import PurePath

import attrs

from cluster.admin.api.diagnosis import CheckResult

_IN_MEMORY = frozenset({"tmpfs", "ramfs"})
_OVER_A_NETWORK = ("nfs", "cifs", "smb", "9p", "ceph", "glusterfs", "fuse.")
_WITHOUT_BARRIERS = frozenset({"nobarrier", "barrier=0", "volatile", "fsync=volatile"})
_FEW_INODES = 0.05  # of all


@attrs.frozen
class Mount:
    """A line of /proc/self/mountinfo. See proc_pid_mountinfo(5)."""

    device: str
    point: PurePath
    kind: str
    options: frozenset[str]


@attrs.frozen
class InspectedDrive:
    """A drive's path as configured and without symbolic links, and the inodes of its file system (0 if unlimited)."""

    path: str
    resolved: PurePath
    inodes: int
    free_inodes: int


def parse_mounts(mountinfo: str) -> list[Mount]:
    """Parses the content of /proc/self/mountinfo."""
    mounts = []
    for line in mountinfo.splitlines():
        before, _, after = line.partition(" - ")
        _, _, device, _, point, options, *_ = before.split(" ")
        kind, *_, more_options = after.split(" ")
        path = PurePath(re.sub(r"\\([0-7]{3})", lambda found: chr(int(found[1], 8)), point))
        mounts.append(Mount(device, path, kind, frozenset(f"{options},{more_options}".split(","))))
    return mounts


def find_mount(mounts: Sequence[Mount], resolved: PurePath) -> Mount | None:
    """Returns the mount that holds a path. Of two mounts at one point, the later hides the earlier."""
    above = [mount for mount in reversed(mounts) if resolved.is_relative_to(mount.point)]
    return max(above, key=lambda one: len(one.point.parts), default=None)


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

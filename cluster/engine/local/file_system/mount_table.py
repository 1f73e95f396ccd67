"""Reads the table of this process's mounts. See proc_pid_mountinfo(5)."""

import os
import re
from collections.abc import Sequence
from pathlib import Path, PurePath

import attrs


@attrs.frozen
class Mount:
    """A line of the table. `root` is the directory of the file system that appears at `point`."""

    id: int
    device: str
    source: str  # such as /dev/sdb1
    point: PurePath
    kind: str
    options: frozenset[str]
    root: PurePath

    @property
    def subvolume(self) -> PurePath:
        """The Btrfs subvolume that holds `root`. On any other file system, it is the top directory."""
        for option in self.options:
            if option.startswith("subvol="):
                return PurePath(_unescape(option.removeprefix("subvol=")))
        return PurePath("/")


def read_mounts() -> list[Mount]:
    """Reads the table, without accessing any disk. Raises OSError."""
    return parse_mounts(os.fsdecode(Path("/proc/self/mountinfo").read_bytes()))


def parse_mounts(mountinfo: str) -> list[Mount]:
    """Parses the content of /proc/self/mountinfo."""
    mounts = []
    for line in filter(None, mountinfo.split("\n")):  # other line breaks may occur in paths
        before, _, after = line.partition(" - ")
        number, _, device, root, point, of_mount, *_ = before.split(" ")
        kind, source, *_, of_file_system = after.split(" ")
        options = frozenset(f"{of_mount},{of_file_system}".split(","))
        mount = Mount(
            id=int(number),
            device=device,
            source=_unescape(source),
            point=PurePath(_unescape(point)),
            kind=kind,
            options=options,
            root=PurePath(_unescape(root)),
        )
        mounts.append(mount)
    return mounts


def parse_fstab(fstab: str) -> list[Path]:
    """Returns the mount points that the text of /etc/fstab lists; see fstab(5)."""
    lines = (line.split() for line in fstab.splitlines() if not line.lstrip().startswith("#"))
    points = (Path(_unescape(fields[1])) for fields in lines if len(fields) > 1)
    return [point for point in points if point.is_absolute()]  # swap space has none


def find_mount(mounts: Sequence[Mount], resolved: PurePath) -> Mount | None:
    """Returns the mount that holds a path. Of two mounts at one point, the later hides the earlier."""
    above = [mount for mount in reversed(mounts) if resolved.is_relative_to(mount.point)]
    return max(above, key=lambda mount: len(mount.point.parts), default=None)


def _unescape(field: str) -> str:
    """Decodes the octal escapes by which the mount table writes spaces and other special characters."""
    return re.sub(r"\\([0-7]{3})", lambda match: chr(int(match[1], 8)), field)

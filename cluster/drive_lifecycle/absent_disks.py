"""Keeps a first start from forming a store in the directory that an unmounted disk has left behind (ADR 11).

If the state directory is on that disk too, only the machine knows of it: by /etc/fstab, or by a note beside the spare
record that says how the directory was mounted. A directory that was emptied is still mounted, so it may hold a new
store. All functions block.
"""

import os
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

import msgspec

from cluster.base.errors import ConfigError
from cluster.base.presence import is_visible
from cluster.drive_lifecycle.mount_depths import find_depth
from cluster.drive_lifecycle.spare_record import SpareRecord
from cluster.engine.local.file_system.mount_table import (
    Mount,
    find_mount,
    parse_fstab,
    read_mounts,
)
from cluster.layout.members import MountDepth
from cluster.state.directory import find_volume
from cluster.state.durable_files import create_directory, write_private
from cluster.state.locations import only_directories

_FSTAB = Path("/etc/fstab")
_NOTE_FILE = "mount-depth"
# Stores on the file systems of these directories need no note, and are often thrown away.
_ALWAYS_MOUNTED = Path("/"), Path("/tmp"), Path("/dev/shm")  # noqa: S108 - nothing is written there


def note_mount(spare: SpareRecord, drive: Path) -> None:
    """Records how the directory of an open drive is mounted. Raises OSError."""
    volume = find_volume(drive)
    note = _locate_note(spare, volume)
    mounts = read_mounts()
    lasting = [find_mount(mounts, path.resolve()) for path in (*_ALWAYS_MOUNTED, note)]
    depth = find_depth(mounts, volume.resolve())
    if depth is None or find_mount(mounts, volume.resolve()) in lasting:
        if is_visible(note):
            note.unlink()
    elif not _has_note(note, depth):
        create_directory(note.parent, 0o700)
        write_private(note, msgspec.json.encode(depth))


def refuse_absent_disks(spare: SpareRecord, state: Path, fstab: Path = _FSTAB) -> None:
    """Raises ConfigError if a directory of a new store lacks a disk that the machine knows of. Raises OSError."""
    mounts = read_mounts()
    drives = only_directories(spare.named)
    for directory in (*drives, state):
        if point := _find_unmounted_point(directory, mounts, fstab):
            raise ConfigError(
                f"no store is formed in {directory}, because the disk at {point} is not mounted: mount it. If that "
                f"disk is gone for good, remove its line from {fstab}"
            )
    for volume in map(find_volume, drives):
        note = _locate_note(spare, volume)
        before = _read_note(note)
        now = find_depth(mounts, volume.resolve())
        if before is not None and now is not None and now.is_deeper_than(before):
            raise ConfigError(
                f"{volume} has held a store, and its disk is not mounted: mount it. To form a new, empty store "
                f"without that disk, first remove {note}"
            )


def _find_unmounted_point(directory: Path, mounts: Sequence[Mount], fstab: Path) -> Path | None:
    """Returns a mount point of `fstab` that is at or above a directory, and has nothing mounted."""
    try:
        points = parse_fstab(os.fsdecode(fstab.read_bytes()))
    except FileNotFoundError, PermissionError:
        return None
    resolved = directory.resolve()
    above = [
        point
        for point in points
        if directory.is_relative_to(point) or resolved.is_relative_to(point)
    ]
    mounted = {
        Path("/"),
        *(mount.point for mount in mounts),
    }  # the table of a chroot may lack the root
    return next((point for point in above if point.resolve() not in mounted), None)


def _locate_note(spare: SpareRecord, volume: Path) -> Path:
    """Returns the path of a note. It is named after the volume, whose content decides on the path of the drive."""
    return spare.locate_sibling(volume) / _NOTE_FILE


def _has_note(note: Path, depth: MountDepth) -> bool:
    """Returns whether the note says this. One that cannot be read does not."""
    with suppress(ConfigError):
        return _read_note(note) == depth
    return False


def _read_note(note: Path) -> MountDepth | None:
    """Returns None if there is no note, or if the home directory is another user's. Raises ConfigError or OSError."""
    try:
        return msgspec.json.decode(note.read_bytes(), type=MountDepth)
    except FileNotFoundError, NotADirectoryError:
        return None
    except (PermissionError, msgspec.DecodeError) as error:
        nearest = next(path for path in (note, *note.parents) if is_visible(path))
        if nearest != note and nearest.stat().st_uid != os.geteuid():
            return None
        raise ConfigError(
            f"this directory may have held a store on a disk that is not mounted, but {note} cannot be read "
            f"({error}): mount the disk. To form a new, empty store, first remove that file"
        ) from error

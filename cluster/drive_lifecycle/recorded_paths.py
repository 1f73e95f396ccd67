"""Keeps a copy of a node away from the drives of an original on the same machine. All functions block.

The state directory records absolute paths, and a start opens the added drives among them without being told. In a copy
of that directory, these paths lead to the original's drives, which only a lock protects, and only while it runs.
"""

import os
from collections.abc import Sequence
from pathlib import Path

from msgspec.structs import replace

from cluster.base.errors import ConfigError
from cluster.base.ids import DriveId
from cluster.drive_lifecycle.start_plan import inspect_directories
from cluster.state.directory import NodeRecord, StateDirectory
from cluster.state.locations import DriveLocation


def list_locations(state: StateDirectory, named: Sequence[DriveLocation]) -> list[DriveLocation]:
    """Returns where a start looks for drives: at the `named` locations, and where commands have added one.

    Raises ConfigError if that would combine copies of the node's other drives with the added drives themselves.
    """
    record = read_own_record(state, named)
    if record is None or not record.added:
        return list(named)
    originals = [] if _names_recorded_path(record, named) else _find_originals(record, named)
    if originals:
        raise ConfigError(
            f"these drives are copies of {', '.join(map(str, originals))}, but {state.path} is the state directory "
            f"of the original, which also uses {', '.join(map(str, record.added))}. To start a copy, copy the state "
            "directory too, and name it with --state. To move the node, unmount or rename the drives that were copied"
        )
    return list(dict.fromkeys((*named, *record.added)))


def read_own_record(state: StateDirectory, named: Sequence[DriveLocation]) -> NodeRecord | None:
    """Reads the node record, without its paths if they are those of an original. Raises ConfigError."""
    record = state.read_record()
    if record is not None and is_beside_original(record, state, named):
        return replace(record, drives={}, added=())
    return record


def is_beside_original(
    record: NodeRecord, state: StateDirectory, named: Sequence[DriveLocation] = ()
) -> bool:
    """Returns whether the state directory and the `named` drives are copies of a node that is still on this machine.

    A node that has kept its state directory or one of its drives is the original, and so is one that has left nothing
    behind. Recorded inode numbers are not compared, because a snapshot has those of the original.
    """
    if _names_recorded_path(record, named):
        return False
    # The state directory is evidence if it is still at its recorded path, or if the node's files are.
    if record.directory is not None:
        former = os.path.realpath(record.directory.path)
        if former == state.locate().path:
            return False
        if may_hold_node(StateDirectory(Path(former)), record):
            return True
    if named and not _find_drives(named):
        # They may be copies that are not mounted. There is an original if its drives are at their recorded paths.
        usual = [path for path in record.drives.values() if path not in record.added]
        return not record.drives.keys().isdisjoint(_find_drives(usual))
    return bool(_find_originals(record, named))


def _names_recorded_path(record: NodeRecord, named: Sequence[DriveLocation]) -> bool:
    """Returns whether one of the `named` locations is where the record has a drive."""
    return not set(named).isdisjoint(record.drives.values())


def _find_originals(record: NodeRecord, named: Sequence[DriveLocation]) -> list[DriveLocation]:
    """Returns the recorded locations that still hold a drive of which a `named` location holds a copy."""
    copies = _find_drives(named)
    recorded = _find_drives(list(record.drives.values())) if copies else {}
    return [
        path
        for drive, path in recorded.items()
        if drive in copies and not _is_same_directory(path, copies[drive])
    ]


def _is_same_directory(first: DriveLocation, second: DriveLocation) -> bool:
    """Returns whether two locations are one directory, also through symbolic links and bind mounts.

    A snapshot differs from its original by its device number.
    """
    try:
        return isinstance(first, Path) and isinstance(second, Path) and first.samefile(second)
    except OSError:
        return False


def may_hold_node(state: StateDirectory, record: NodeRecord) -> bool:
    """Returns whether a state directory belongs to the node of this record, or has an unreadable record."""
    try:
        stored = state.read_record()
    except ConfigError:
        return True
    return stored is not None and (stored.cluster, stored.node) == (record.cluster, record.node)


def _find_drives(paths: Sequence[DriveLocation]) -> dict[DriveId, DriveLocation]:
    """Returns the drives that these locations hold, each with its location."""
    return {
        directory.format.drive: directory.path
        for directory in inspect_directories(paths)
        if directory.format
    }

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
    """Returns where a start looks for drives: at the `named` locations, and where commands have added one."""
    record = read_own_record(state, named)
    return list(dict.fromkeys((*named, *(record.added if record is not None else ()))))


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
    behind. Inode numbers are not compared, because a snapshot has those of the original.
    """
    recorded = list(record.drives.values())
    if set(named) & set(recorded):
        return False
    if record.directory is not None:
        if (former := os.path.realpath(record.directory.path)) == state.locate().path:
            return False
        if _may_hold_node(StateDirectory(Path(former)), record):
            return True
    drives = _find_drives(named)
    return bool(drives and drives & _find_drives(recorded))


def _may_hold_node(state: StateDirectory, record: NodeRecord) -> bool:
    try:
        found = state.read_record()
    except ConfigError:
        return True
    return found is not None and (found.cluster, found.node) == (record.cluster, record.node)


def _find_drives(paths: Sequence[DriveLocation]) -> set[DriveId]:
    return {found.format.drive for found in inspect_directories(paths) if found.format is not None}

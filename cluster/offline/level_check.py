"""Refuses a store that is too old for this version, before a node or a command writes to it. All I/O blocks."""

from collections.abc import Sequence
from contextlib import closing
from functools import partial
from pathlib import Path

from cluster.base.errors import ConfigError
from cluster.engine.local.external_index.location import IndexUnavailableError, find_index
from cluster.engine.local.file_system.directory_calls import call_for_directories
from cluster.engine.local.kinds.lookup import find_drive_kind
from cluster.engine.local.notes import LAYOUT_NOTE, read_note
from cluster.layout.levels import FeatureLevelError, check_upgraded
from cluster.offline.index import ReadOnlyIndex, UnreadableIndexError
from cluster.state.directory import StateDirectory
from cluster.state.locations import DriveLocation, DriveUrl
from cluster.topology.agreement import read_copy


def check_store_level(
    drives: Sequence[DriveLocation], index_directories: Sequence[Path] = ()
) -> None:
    """Raises FeatureLevelError if the drives have layouts, and this version can serve none of them.

    One usable layout is enough, because the others may be on drives that were away during an upgrade, or on those of
    another store. A drive that cannot be read now is checked when a node has opened it.
    """
    copies = call_for_directories(partial(_read_layout, index_directories), drives)
    refusals = []
    for encoded in dict.fromkeys(copies.values()):
        try:
            layout = read_copy(encoded)
            if layout is not None:
                check_upgraded(layout.feature_level)
                return
        except FeatureLevelError as refusal:
            refusals.append(refusal)
    if refusals:
        raise refusals[0]


def check_recorded_store_level(state: StateDirectory) -> None:
    """Applies `check_store_level` to the drives with which a state directory was last used. Raises ConfigError.

    The directory itself does not know the feature level, so one that names no drives passes.
    """
    record = state.read_record()
    if record is not None:
        check_store_level(list(dict.fromkeys(record.drives.values())))


def _read_layout(index_directories: Sequence[Path], drive: DriveLocation) -> bytes:
    """Returns the encoded layout of a drive, or b"" if it has none that can be read."""
    if isinstance(drive, DriveUrl):
        try:
            return find_drive_kind(drive).read_layout(drive) or b""
        except ConfigError, OSError:
            return b""
    try:
        with closing(ReadOnlyIndex(find_index(drive, index_directories))) as index:
            return index.value("layout") or b""
    except IndexUnavailableError, UnreadableIndexError, OSError:
        return read_note(drive, LAYOUT_NOTE)

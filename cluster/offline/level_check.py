"""Refuses a store that is too old for this version, before a starting node has written anything. All I/O blocks."""

from collections.abc import Sequence
from contextlib import closing
from functools import partial
from pathlib import Path

from cluster.engine.local.external.location import IndexUnavailableError, find_index
from cluster.engine.local.external.notes import LAYOUT_NOTE, read_note
from cluster.engine.local.file_system.directory_calls import call_for_directories
from cluster.layout.levels import FeatureLevelError, check_upgraded
from cluster.offline.index import ReadOnlyIndex, UnreadableIndexError
from cluster.topology.agreement import read_copy


def check_store_level(drives: Sequence[Path], index_directories: Sequence[Path]) -> None:
    """Raises FeatureLevelError if the drives have layouts, and this version can serve none of them.

    One usable layout is enough, because the others may be on drives that were away during an upgrade, or on those of
    another store. A drive that is not a directory, or that cannot be read now, is checked when the node has opened it.
    """
    copies = call_for_directories(partial(_read_layout, index_directories), drives)
    refusals = []
    for data in dict.fromkeys(copies.values()):
        try:
            layout = read_copy(data)
            if layout is not None:
                check_upgraded(layout.feature_level)
                return
        except FeatureLevelError as refusal:
            refusals.append(refusal)
    if refusals:
        raise refusals[0]


def _read_layout(index_directories: Sequence[Path], drive: Path) -> bytes:
    """Returns the encoded layout of a drive, or b"" if it has none that can be read."""
    try:
        with closing(ReadOnlyIndex(find_index(drive, index_directories))) as index:
            return index.value("layout") or b""
    except (IndexUnavailableError, UnreadableIndexError, OSError):
        return read_note(drive, LAYOUT_NOTE)

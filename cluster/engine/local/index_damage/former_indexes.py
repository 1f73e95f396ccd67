"""Keeps the old index of a renewed drive until the other drives have supplied its content (I38). All calls block.

No node reads such an index. If the other drives fail too early, `storectl salvage` does.
"""

import shutil
from contextlib import suppress
from pathlib import Path

from cluster.base.ids import DriveId
from cluster.base.presence import list_matching
from cluster.engine.index.sqlite import INDEX_FILE
from cluster.engine.local.external_index.location import has_external_index
from cluster.engine.local.external_index.move import remove_unused
from cluster.engine.local.file_system.file_ops import FileOps
from cluster.engine.os_errors import ErrorClass, classify_error

FORMER_INDEXES = "former-index"  # it has a directory for each former drive, named by its id


def retire_index(root: Path, drive: DriveId, files: FileOps) -> None:
    """Durably moves the index of a locked drive out of the way, or deletes it if the disk is full. Raises OSError."""
    place = root / FORMER_INDEXES / drive.hex()
    paths = list_matching(root, f"{INDEX_FILE}*")
    try:
        place.parent.mkdir(0o700, exist_ok=True)
        place.mkdir(0o700, exist_ok=True)
        for path in paths:
            files.replace(path, place / path.name)
        files.sync_directory(place)
        files.sync_directory(place.parent)
    except OSError as error:
        if classify_error(error) is not ErrorClass.FULL:
            raise
        _remove_external(root, drive, root)
        for path in paths:
            files.unlink(path)
    files.sync_directory(root)


def find_former_indexes(root: Path) -> dict[DriveId, Path]:
    """Returns the directories of the old indexes in a drive, as far as they can be listed."""
    with suppress(OSError):
        places = list_matching(root / FORMER_INDEXES, "[0-9a-f]" * 32)
        return {DriveId(bytes.fromhex(place.name)): place for place in places}
    return {}


def remove_former_indexes(root: Path) -> None:
    """Deletes the old indexes of a drive, including external ones, as far as the disks allow it."""
    for drive, place in find_former_indexes(root).items():
        with suppress(OSError):
            _remove_external(root, drive, place)
    shutil.rmtree(root / FORMER_INDEXES, ignore_errors=True)


def _remove_external(root: Path, drive: DriveId, place: Path) -> None:
    """Deletes the external index to which the directory `place` links, if it has such a link."""
    if has_external_index(place):
        remove_unused(root, drive, [(place / INDEX_FILE).readlink().parent.parent], root)

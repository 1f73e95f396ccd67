"""Stores a drive's testimony in a note in its directory, as the spare record does. A drive on a server has none.

The state directory alone would not do, because it is often on the disk of the first drive, and is restored with it.
All functions block.
"""

from contextlib import suppress
from pathlib import Path

import msgspec

from cluster.base.ids import DriveId
from cluster.engine.local.format import inspect_directory
from cluster.engine.local.notes import read_note, write_note
from cluster.standing.conversion import OLD_NOTES, add_converted, convert_drive
from cluster.standing.rule import NO_TESTIMONY, Testimony
from cluster.state.directory import STANDING_FILE
from cluster.state.locations import DriveLocation

_DECODER = msgspec.msgpack.Decoder(Testimony)


def read_standing(directory: Path) -> Testimony:
    """Returns the note in a directory, which holds nothing if it is absent or damaged."""
    try:
        return _DECODER.decode(read_note(directory, STANDING_FILE))
    except msgspec.DecodeError:
        return NO_TESTIMONY


def write_standing(directory: Path, testimony: Testimony) -> None:
    """Replaces the note in a directory, and the files of version 2.0. Raises OSError."""
    write_note(directory, STANDING_FILE, msgspec.msgpack.encode(testimony))
    for name in OLD_NOTES:
        (directory / name).unlink(missing_ok=True)


def read_testimony(root: DriveLocation) -> Testimony:
    """Returns what the drive at `root` holds. It writes nothing."""
    noted = read_standing(root) if isinstance(root, Path) else NO_TESTIMONY
    return add_converted(noted, convert_drive(root))


def adopt_testimony(root: DriveLocation, drive: DriveId) -> Testimony:
    """Returns `read_testimony`, and converts the files of version 2.0 before opening the drive rewrites them."""
    testimony = read_testimony(root)
    if convert_drive(root) != NO_TESTIMONY:
        write_testimony(root, drive, testimony)
    return testimony


def write_testimony(root: DriveLocation, drive: DriveId, testimony: Testimony) -> bool:
    """Replaces the note, and returns whether it has. It leaves a bare mount point alone, and any other disk."""
    if isinstance(root, Path):
        with suppress(OSError):
            form = inspect_directory(root).format
            if form is not None and form.drive == drive:
                write_standing(root, testimony)
                return True
    return False


def forget_watermarks(root: Path) -> None:
    """Leaves only the fates in a note, because its directory is about to leave their history. Raises OSError."""
    write_standing(root, Testimony(fates=read_testimony(root).fates))

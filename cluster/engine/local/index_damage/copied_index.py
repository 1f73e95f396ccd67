"""Tells the index that a drive has written from a copy of its files, also from one in the same place (ADR 110).

A copy of an open index can mix pages from different times, each of which passes its checksum. No program can set the
ctime of a file. One that preserves times therefore leaves a ctime that differs from the mtime, and any other changes
the ctime of `opened`, or the inode of the index. A change of the owner looks the same, which costs only a verification.
All functions block, and raise OSError.
"""

import os
from contextlib import suppress
from pathlib import Path

from cluster.base.presence import exists
from cluster.engine.index.sqlite import INDEX_FILE
from cluster.engine.local.file_system.file_ops import make_private
from cluster.engine.local.notes import read_note, write_note
from cluster.engine.local.opened_mark import OPENED_FILE
from cluster.engine.local.whereabouts import is_copied, observe_drive, read_whereabouts
from cluster.engine.os_errors import ErrorClass, classify_error

ORIGIN_NOTE = f"{INDEX_FILE}-origin"


def is_index_copied(root: Path, place: Path) -> bool:
    """Returns whether the closed drive at `root`, or its index in `place`, was copied since `record_origin`."""
    if not exists(root / OPENED_FILE):
        return False
    recorded = read_note(root, ORIGIN_NOTE).split()
    present = _observe(root, place)
    if not recorded:  # an earlier version has used the drive
        then = read_whereabouts(root)
        return then is not None and is_copied(then, observe_drive(root, ()))
    return recorded[: len(present)] != present or is_backdated(place / INDEX_FILE)


def record_origin(root: Path, place: Path) -> None:
    """Declares the files of an open drive to be the original. A full drive does so at a later opening."""
    for path in root / OPENED_FILE, place / INDEX_FILE:
        make_private(path)  # the next opening would do that, and change the ctime
    if is_backdated(place / INDEX_FILE):
        os.utime(place / INDEX_FILE)
    try:
        origin = b" ".join(_observe(root, place))
        if origin != read_note(root, ORIGIN_NOTE):
            write_note(root, ORIGIN_NOTE, origin)
    except OSError as error:
        if classify_error(error) is not ErrorClass.FULL:
            raise


def _observe(root: Path, place: Path) -> list[bytes]:
    """Returns what a copy changes: the ctime of the file `opened`, and the inode of the index if that exists."""
    numbers = [(root / OPENED_FILE).stat().st_ctime_ns]
    with suppress(FileNotFoundError):
        numbers.append((place / INDEX_FILE).stat().st_ino)
    return [b"%d" % number for number in numbers]


def is_backdated(path: Path) -> bool:
    """Returns whether a file exists, and has had its times or its owner set since it was last written."""
    try:
        status = path.stat()
    except FileNotFoundError:
        return False
    return status.st_ctime_ns != status.st_mtime_ns

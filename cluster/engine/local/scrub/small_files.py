"""Verifies the small files at the top of a drive, and rewrites those that the disk has damaged. All of it blocks."""

import json
import os
from contextlib import closing, suppress
from functools import partial
from pathlib import Path

from cluster.base.ids import DriveId
from cluster.engine.local.file_system.directory_calls import call_for_directories
from cluster.engine.local.file_system.file_ops import FileOps
from cluster.engine.local.format import (
    COPIES,
    FormatError,
    decode_format,
    encode_format,
    inspect_directory,
    repair_format_copies,
)
from cluster.engine.local.opened_mark import OPENED_FILE, is_mark, mark_opened
from cluster.engine.local.scrub.direct_file import DIFFERS, PIECE_BYTES, Damage, DirectFile
from cluster.state.durable_files import is_disk_error

_LEFTOVERS = ("key-share.next", "node-key.old")  # nothing writes them again
SMALL_FILES = (*COPIES, OPENED_FILE, "whereabouts.json", "key-share", "node-key", *_LEFTOVERS)
type _Version = tuple[int, int, int]  # the inode, the mtime and the size of a file


class SmallFiles:
    """The small files of one drive.

    Most are read only at a start, and soon leave the page cache, so their contents are remembered here. Their owners
    replace them by renaming. A repair writes into the damaged inode instead, and so can never undo such a change. That
    also keeps the inode of `opened`, by which a copied drive is recognized.
    """

    def __init__(self, root: Path, drive: DriveId, files: FileOps) -> None:
        self._root = root
        self._drive = drive
        self._files = files
        self._known: dict[str, tuple[_Version, bytes | None]] = {}
        self.found_at_opening: dict[str, Damage] = {}

    def repair_at_opening(self) -> None:
        """Finds the damage from while the drive was closed, and marks the drive as opened. Raises OSError.

        The node rewrites its keys and the whereabouts whenever a drive enters service. The other files are done here.
        """
        self.found_at_opening = self.remember()
        mark_opened(self._root, self._drive)
        with suppress(OSError):  # the drive can serve without these repairs
            call_for_directories(partial(repair_format_copies, files=self._files), [self._root])
            for name in self.found_at_opening.keys() & _LEFTOVERS:
                self._files.unlink(self._root / name)
        self.remember()

    def remember(self) -> dict[str, Damage]:
        """Reads the files that have been written since the last call, and returns the damaged ones among them."""
        damage: dict[str, Damage] = {}
        for name in SMALL_FILES:
            try:
                with (self._root / name).open("rb") as file:
                    version = _version(os.fstat(file.fileno()))
                    if name in self._known and self._known[name][0] == version:
                        continue
                    self._known[name] = version, None
                    content = file.read(PIECE_BYTES)
                    if _is_valid(name, content):
                        self._known[name] = version, content
                    elif content:  # a power failure can leave a file empty
                        damage[name] = DIFFERS
            except OSError as error:
                if is_disk_error(error):
                    damage[name] = error
        return damage

    def check(self, name: str) -> Damage | None:
        """Returns what is wrong with a file on the disk, or None. Raises OSError, also if the file does not exist.

        A copy of format.json has a checksum. Any other file is compared with its remembered or cached content.
        """
        path = self._root / name
        version = _version(path.stat())
        with closing(DirectFile(path, self._files)) as file:
            piece = file.read(0)
            known_version, content = self._known.get(name, (None, None))
            if known_version != version or content is None:
                content = file.read_cached(0, PIECE_BYTES)
        if _version(path.stat()) != version:
            return None  # it has just been written
        self._known[name] = version, content
        if piece.unreadable:
            return next(iter(piece.unreadable.values()))
        if name in COPIES:
            return None if _is_valid(name, piece.data) else DIFFERS
        return None if content in {None, piece.data} else DIFFERS

    def rewrite(self, name: str) -> None:
        """Rewrites a file that `check` has found damaged, if its content is known. Raises OSError."""
        version, content = self._known[name]
        if name in COPIES:
            form = inspect_directory(self._root).format
            content = encode_format(form) if form and form.drive == self._drive else None
        fd = self._files.open_update(self._root / name)
        try:
            if content is not None and _version(os.fstat(fd)) == version:
                os.ftruncate(fd, 0)  # a write to a part of the bad block would have to read it
                self._files.append(fd, 0, [content])
                self._files.sync_file(fd)
                self._known[name] = _version(os.fstat(fd)), content
        finally:
            self._files.close(fd)


def _version(status: os.stat_result) -> _Version:
    """Returns values that change whenever a file is written or replaced."""
    return status.st_ino, status.st_mtime_ns, status.st_size


def _is_valid(name: str, data: bytes) -> bool:
    """Returns whether `data` can be parsed as the content of the small file `name`."""
    if name == OPENED_FILE:
        return is_mark(data)
    try:
        if name in COPIES:
            decode_format(data)
        else:
            json.loads(data)
    except FormatError, ValueError:
        return False
    return True

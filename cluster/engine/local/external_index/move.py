"""Moves the index of a drive that is out of service. Everything here blocks, and raises OSError.

The log is emptied, and the database is copied, synced and read back. One rename in the drive then decides which of the
two is the index, so a crash at any step leaves a whole one. Only then is the old one deleted.
"""

import errno
import os
import shutil
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, suppress
from itertools import chain, groupby
from pathlib import Path

import crc32c

from cluster.base.errors import ConfigError
from cluster.base.ids import DriveId
from cluster.base.presence import exists, list_matching
from cluster.engine.index.sqlite import INDEX_FILE, PAGE_BYTES
from cluster.engine.index.wal_link import find_log
from cluster.engine.local.directory_lock import DriveLock
from cluster.engine.local.external_index.location import (
    NEXT_INDEX,
    is_owner,
    prepare_link,
    record_owner,
    switch_index,
)
from cluster.engine.local.file_system.directory_calls import call_for_directories
from cluster.engine.local.file_system.file_ops import FileOps
from cluster.engine.local.opened_mark import mark_opened
from cluster.engine.local.scrub.direct_file import PIECE_BYTES, DirectFile, FilePiece
from cluster.engine.local.space.ballast import BALLAST_FILE

_SYNC_BYTES = 32 * PIECE_BYTES  # more dirty pages would hold up the other indexes on the disk
_HOLE = bytes(PAGE_BYTES)


def name_place(directory: Path, drive: DriveId, token: bytes) -> Path:
    """Returns where in a directory a drive's index goes. The name is short, so that the link fits into its inode."""
    return directory / f"{drive.hex()[:8]}-{token.hex()}"


def move_index(
    root: Path,
    drive: DriveId,
    old: Path,
    new: Path,
    files: FileOps,
    on_progress: Callable[[], None],
) -> None:
    """Moves a closed index from the directory `old` to `new`. Either may be `root`, which the caller has locked."""
    if find_log(old / INDEX_FILE) is not None:
        raise OSError(errno.EIO, f"the log in {old} could not be checkpointed")
    try:
        if new == root:
            _copy(old / INDEX_FILE, root / NEXT_INDEX, files, on_progress)
        else:
            new.mkdir(0o700)
            mark_opened(new, drive)
            record_owner(root, new)
            _copy(old / INDEX_FILE, new / INDEX_FILE, files, on_progress)
            files.sync_directory(new.parent)
            prepare_link(root, new, files)
    except OSError:
        if new != root:
            _remove(new)
        files.unlink(root / NEXT_INDEX)
        raise
    switch_index(root, files)
    if old != root:
        _remove(old)
    if root in {old, new}:  # the empty log, or the notes
        for path in (*list_matching(root, f"{INDEX_FILE}-*"), root / BALLAST_FILE):
            files.unlink(path)


def remove_unused(root: Path, drive: DriveId, directories: Sequence[Path], used: Path) -> None:
    """Deletes the external indexes of a locked drive other than `used`, as far as their disks allow it.

    A call on a hung disk may go on when a later move has put the index there. So only what is found in time is deleted.
    """

    def find(directory: Path) -> list[Path]:
        with suppress(OSError):
            places = list_matching(directory, f"{name_place(directory, drive, b'').name}*")
            return [place for place in places if place.name != used.name]
        return []

    def remove(place: Path) -> None:
        with suppress(OSError, ConfigError):
            if is_owner(root, place) or not exists(place / INDEX_FILE):
                DriveLock(place).release()
                _remove(place)

    unused = call_for_directories(find, directories)
    call_for_directories(remove, chain.from_iterable(unused.values()))


def _remove(place: Path) -> None:
    """Deletes the directory of an external index, ignoring errors."""
    with suppress(OSError):
        # The index goes first, because it must not outlast the file that names its owner.
        (place / INDEX_FILE).unlink(missing_ok=True)
        shutil.rmtree(place)


def _copy(source: Path, target: Path, files: FileOps, on_progress: Callable[[], None]) -> None:
    """Copies a file durably and with holes for its pages of zeros, and verifies the copy by reading it back."""
    fd = files.create(target)
    written_crc = 0
    read_crc = 0
    try:
        os.ftruncate(fd, source.stat().st_size)
        for piece in _read(source, files):
            on_progress()
            written_crc = crc32c.crc32c(piece.data, written_crc)
            _write_sparsely(fd, piece, files)
            if not piece.stop % _SYNC_BYTES:
                files.sync_file(fd)
        files.sync_file(fd)
        files.drop_cache(fd)
    finally:
        files.close(fd)
    for piece in _read(target, files):
        on_progress()
        read_crc = crc32c.crc32c(piece.data, read_crc)
    if read_crc != written_crc:
        raise OSError(errno.EIO, f"the disk of {target} returns other bytes than were written")
    files.sync_directory(target.parent)


def _read(path: Path, files: FileOps) -> Iterator[FilePiece]:
    """Yields the pieces of a file from the disk, past the page cache. Raises OSError at a bad sector."""
    with closing(DirectFile(path, files)) as file:
        for offset in range(0, path.stat().st_size, PIECE_BYTES):
            piece = file.read(offset)
            if piece.unreadable:
                raise OSError(
                    errno.EIO, f"{path} has a bad sector: run `storectl scrub start --wait` first"
                )
            yield piece


def _write_sparsely(fd: int, piece: FilePiece, files: FileOps) -> None:
    """Writes a piece at its own offset, and leaves out its pages of zeros, which thus become holes."""
    pages = range(0, len(piece.data), PAGE_BYTES)
    for is_hole, run in groupby(pages, lambda offset: piece.data.startswith(_HOLE, offset)):
        if not is_hole:
            offsets = list(run)
            start = offsets[0]
            stop = offsets[-1] + PAGE_BYTES
            files.append(fd, piece.start + start, [piece.data[start:stop]])

"""Tells a bad sector from a disk that fails as a whole, although both give the same errors. All I/O blocks."""

import errno
from contextlib import closing, suppress
from pathlib import Path

from cluster.engine.index.sqlite import PAGE_BYTES
from cluster.engine.local.file_system.file_ops import FileOps
from cluster.engine.local.format import COPIES
from cluster.engine.local.scrub.direct_file import PIECE_BYTES, DirectFile

_PROBE_FILE = "probe"
OWNER_FILE = "owner.json"  # in the directory of an external index


def is_medium_error(error: OSError) -> bool:
    """Returns whether a bad sector can cause the error. The last two codes are for structures of file systems."""
    return error.errno in {errno.EIO, errno.ENODATA, errno.EILSEQ, errno.EBADMSG, errno.EUCLEAN}


def is_bad_sector(error: OSError, root: Path, files: FileOps) -> bool:
    """Returns whether an error is confined to one place on a drive's disk."""
    return is_medium_error(error) and can_read(root, files)


def can_read(root: Path, files: FileOps) -> bool:
    """Returns whether a disk still delivers some copy of format.json, or the owner of an external index."""
    for name in (*COPIES, OWNER_FILE):
        with suppress(OSError):
            if not has_bad_sector(root / name, files):
                return True
    return False


def can_write(root: Path, files: FileOps) -> bool:
    """Returns whether a drive's disk makes a new file durable."""
    path = root / _PROBE_FILE
    try:
        files.unlink(path)
        fd = files.create(path)
        try:
            files.append(fd, 0, [bytes(PAGE_BYTES)])
            files.sync_file(fd)
        finally:
            files.close(fd)
            files.unlink(path)
    except OSError:
        return False
    return True


def has_bad_sector(path: Path, files: FileOps) -> bool:
    """Reads a whole file from the disk, and returns whether that fails somewhere. Raises OSError."""
    with closing(DirectFile(path, files)) as file:
        offsets = range(0, path.stat().st_size, PIECE_BYTES)
        return any(file.read(offset).unreadable for offset in offsets)

"""Finds where a file lies on its disk. See Documentation/filesystems/fiemap.rst in Linux."""

import fcntl
import os
import struct
from contextlib import suppress
from pathlib import Path

from cluster.engine.local.file_system.file_ops import FileOps

_FS_IOC_FIEMAP = 0xC020660B
_FIRST_BYTE = struct.pack("=QQIII60x", 0, 1, 0, 0, 1)  # a struct fiemap with space for one extent
_ANSWER = "=20xI16xQ"  # fm_mapped_extents, and fe_physical
_NOWHERE = 2**64 - 1


def locate_file(path: Path, files: FileOps) -> int:
    """Returns a number by which files sort as they lie on the disk. Those that cannot be opened come last. Blocks."""
    try:
        fd = files.open_read(path)
    except OSError:
        return _NOWHERE
    try:
        with suppress(OSError):
            answer = fcntl.ioctl(fd, _FS_IOC_FIEMAP, _FIRST_BYTE)
            count, address = struct.unpack_from(_ANSWER, answer)
            if count:
                return int(address)
        # Most file systems allocate inodes and blocks in a similar order.
        return os.fstat(fd).st_ino
    finally:
        files.close(fd)

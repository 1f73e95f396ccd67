"""Reads files only if the kernel has all that is needed in memory, so that the Trio thread may do it (ADR 32).

The name is resolved with RESOLVE_CACHED (openat2(2), Linux 5.12), and the content is read with RWF_NOWAIT (preadv2(2)).
Network and FUSE file systems ask their server even then, so only known local ones are read this way.
"""

import ctypes
import errno
import os
import struct
import sys
from array import array
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from cluster.engine.local.file_system.file_ops import FileOps
from cluster.engine.local.file_system.mount_table import read_mounts

_OPENAT2: Final = 437  # the same on all architectures but Alpha and MIPS
_AT_FDCWD: Final = -100
_RESOLVE_CACHED: Final = 0x20
_RWF_NOWAIT: Final = 0x8
_OPEN_HOW = struct.Struct("QQQ")  # flags, mode, resolve
if sys.platform == "linux":  # commands such as `apply` import this module on any system
    # Updating the access time could wait for the journal.
    _FOR_READING = _OPEN_HOW.pack(os.O_RDONLY | os.O_CLOEXEC | os.O_NOATIME, 0, _RESOLVE_CACHED)
    _FOR_LOOKUP = _OPEN_HOW.pack(os.O_PATH | os.O_CLOEXEC, 0, _RESOLVE_CACHED)
# The flags of a read, by file system. tmpfs has no disk, and refuses RWF_NOWAIT.
_READ_FLAGS = {"tmpfs": 0} | dict.fromkeys(("ext4", "xfs", "btrfs", "f2fs"), _RWF_NOWAIT)

_libc = ctypes.PyDLL(None, use_errno=True)  # keeps the GIL, since these calls do not wait
_syscall = _libc["syscall"]
_syscall.argtypes = ctypes.c_long, ctypes.c_long, ctypes.c_char_p, ctypes.c_char_p, ctypes.c_size_t
_Start = ctypes.c_char * 0  # gives the address of a buffer of any length


class CachedFileOps(FileOps):
    """The reads of one drive that never wait for its disk. They raise OSError or are short instead."""

    def __init__(self) -> None:
        self._file_system: str | None = None  # known once a file has been found
        self._read_flags = 0

    def open_read(self, path: Path) -> int:
        """See FileOps."""
        if self._file_system is None:
            self._file_system = _find_file_system(path)
            self._read_flags = _READ_FLAGS.get(self._file_system, 0)
        if self._file_system not in _READ_FLAGS:
            raise OSError(errno.EOPNOTSUPP, "opening a file may block")
        return _open_cached(path, _FOR_READING)

    def _read_batch(self, fd: int, buffers: Sequence[memoryview | bytearray], offset: int) -> int:
        """Calls the C library, because `os.preadv` takes no flags in a Python that was built for an old one."""
        vectors = array("L")  # struct iovec
        for buffer in buffers:
            vectors.append(ctypes.addressof(_Start.from_buffer(buffer)))
            vectors.append(len(buffer))
        count: int = _libc.preadv2(
            fd, vectors.tobytes(), len(buffers), ctypes.c_long(offset), self._read_flags
        )
        if count < 0:
            raise OSError(ctypes.get_errno(), "the file cannot be read from the cache")
        return count


def _open_cached(path: Path, how: bytes) -> int:
    fd: int = _syscall(_OPENAT2, _AT_FDCWD, os.fsencode(path), how, len(how))
    if fd < 0:
        raise OSError(ctypes.get_errno(), "the file cannot be opened from the cache")
    return fd


def _find_file_system(path: Path) -> str:
    """Returns the type of a file's file system, without calling that file system (proc(5)). Raises OSError."""
    fd = _open_cached(path, _FOR_LOOKUP)
    try:
        info = Path(f"/proc/self/fdinfo/{fd}").read_bytes()
    finally:
        os.close(fd)
    number = info.partition(b"mnt_id:")[2].partition(b"\n")[0].strip().decode()
    return next((mount.kind for mount in read_mounts() if str(mount.id) == number), "")

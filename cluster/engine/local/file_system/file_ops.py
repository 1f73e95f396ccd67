"""Wraps the operating system's file functions in one object, so that tests can record each call or make it fail."""

import ctypes
import errno
import fcntl
import functools
import mmap
import os
import stat
import uuid
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

from cluster.engine.local.file_system.block_devices import find_disk
from cluster.state.durable_files import sync_directory

_PUNCH_HOLE = 0x01 | 0x02  # FALLOC_FL_KEEP_SIZE and FALLOC_FL_PUNCH_HOLE, see fallocate(2)
_START_WRITE = 0x02  # SYNC_FILE_RANGE_WRITE, see sync_file_range(2)
_WRITE_AND_WAIT = 0x01 | 0x02 | 0x04  # the same, with WAIT_BEFORE and WAIT_AFTER
_MAX_BUFFERS = 512  # in one system call; this is below IOV_MAX
_libc = ctypes.CDLL(None, use_errno=True)


class FileOps:
    """The file system calls that drives make. All of them block and must run in a worker thread."""

    def create(self, path: Path) -> int:
        """Creates a file for writing. Raises FileExistsError if it exists, since files are never overwritten (I6)."""
        return os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600)

    def open_read(self, path: Path) -> int:
        """Opens a file for reading."""
        return os.open(path, os.O_RDONLY | os.O_CLOEXEC)

    def open_update(self, path: Path) -> int:
        """Opens an existing file for reading, syncing and `punch_hole`."""
        return os.open(path, os.O_RDWR | os.O_CLOEXEC)

    def open_direct(self, path: Path) -> int:
        """Opens a file for direct I/O if possible, so that reading it does not displace clients' data from the cache.

        File offsets and buffers must be page-aligned.
        """
        flags = os.O_RDONLY | os.O_CLOEXEC
        try:
            return os.open(path, flags | os.O_DIRECT)
        except OSError as error:
            if error.errno != errno.EINVAL:  # EINVAL means no O_DIRECT, as on tmpfs
                raise
        fd = os.open(path, flags)
        os.posix_fadvise(fd, 0, 0, os.POSIX_FADV_NOREUSE)
        return fd

    def append(
        self, fd: int, offset: int, buffers: Sequence[bytes | bytearray | memoryview]
    ) -> int:
        """Writes all buffers at `offset`, and returns the number of bytes written."""
        total = 0
        pending = list(buffers)
        while pending:
            batch = pending[:_MAX_BUFFERS]
            wanted = sum(len(buffer) for buffer in batch)
            written = os.pwritev(fd, batch, offset + total)
            total += written
            if written == wanted:
                del pending[:_MAX_BUFFERS]
            else:
                pending = _skip_written(pending, written)
        return total

    def bypass_cache(self, fd: int, *, on: bool) -> bool:
        """Turns O_DIRECT on or off. Returns False if the file system does not support it.

        While it is on, the offsets, lengths and buffers of writes must be page-aligned.
        """
        flags = fcntl.fcntl(fd, fcntl.F_GETFL)
        try:
            fcntl.fcntl(fd, fcntl.F_SETFL, flags | os.O_DIRECT if on else flags & ~os.O_DIRECT)
        except OSError as error:
            if error.errno != errno.EINVAL:
                raise
            return False
        return True

    def read(self, fd: int, buffers: Sequence[memoryview | bytearray], offset: int) -> int:
        """Fills the buffers from `offset`, and returns the number of bytes read, which is short at end of file."""
        total = 0
        for start in range(0, len(buffers), _MAX_BUFFERS):
            batch = buffers[start : start + _MAX_BUFFERS]
            got = self._read_batch(fd, batch, offset + total)
            total += got
            if got != sum(map(len, batch)):
                break
        return total

    def _read_batch(self, fd: int, buffers: Sequence[memoryview | bytearray], offset: int) -> int:
        return os.preadv(fd, buffers, offset)

    def punch_hole(self, fd: int, offset: int, length: int) -> None:
        """Frees the blocks of a range, which reads as zeros afterwards. Not every file system supports that."""
        # On a 32-bit glibc, only the first of these takes offsets of 64 bits.
        fallocate = getattr(_libc, "fallocate64", None) or _libc.fallocate
        if fallocate(fd, _PUNCH_HOLE, ctypes.c_int64(offset), ctypes.c_int64(length)):
            code = ctypes.get_errno()
            raise OSError(code, os.strerror(code))

    def write_back(self, fd: int, *, wait: bool) -> None:
        """Sends a file's dirty pages to the disk, if the kernel supports that. This makes nothing durable.

        With `wait`, it raises the errors of all writes since the file was opened, which a later sync then omits.
        """
        whole = ctypes.c_int64(0), ctypes.c_int64(0)
        has_failed = _libc.sync_file_range(fd, *whole, _WRITE_AND_WAIT if wait else _START_WRITE)
        if has_failed and (code := ctypes.get_errno()) != errno.ENOSYS:
            raise OSError(code, os.strerror(code))

    def drop_cache(self, fd: int) -> None:
        """Removes the clean pages of a file from the page cache."""
        os.posix_fadvise(fd, 0, 0, os.POSIX_FADV_DONTNEED)

    def sync_file(self, fd: int) -> None:
        """Makes the file's content and size durable."""
        os.fdatasync(fd)

    def evict(self, path: Path) -> None:
        """Syncs a file and evicts it from the page cache, so that later reads show what is really on the disk.

        After a failed fsync, Linux keeps the unwritten pages and marks them clean (Rebello et al., "Can Applications
        Recover from fsync Failures?", 2020). Raises OSError.
        """
        fd = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
        try:
            os.fdatasync(fd)  # dirty pages cannot be dropped
            self.drop_cache(fd)
        finally:
            os.close(fd)

    def sync_directory(self, path: Path) -> None:
        """Makes the directory's entries durable."""
        sync_directory(path)

    def close(self, fd: int) -> None:
        """Closes a file."""
        os.close(fd)

    def unlink(self, path: Path) -> None:
        """Removes a file if it exists."""
        path.unlink(missing_ok=True)

    def replace(self, old: Path, new: Path) -> None:
        """Renames `old` to `new`, atomically replacing any existing file."""
        old.replace(new)

    def free_bytes(self, path: Path) -> tuple[int, int]:
        """Returns the file system's total bytes and those available to this process, or (0, 0) if it has no size."""
        stat = os.statvfs(path)
        return stat.f_blocks * stat.f_frsize, stat.f_bavail * stat.f_frsize

    def free_inodes(self, path: Path) -> tuple[int, int]:
        """Returns the file system's total and free inodes, or (0, 0) if it has no fixed number, as with Btrfs."""
        stat = os.statvfs(path)
        return stat.f_files, stat.f_favail

    def file_system_id(self, path: Path) -> int:
        """Returns 63 bits that are equal for all paths of a file system, also across containers, or 0 if unknown."""
        return _device_id(path.stat().st_dev)

    def disk_id(self, path: Path) -> int:
        """Returns 63 bits that are equal for all file systems of a disk, also across containers, or 0 if unknown."""
        return _device_id(find_disk(path.stat().st_dev))


def _device_id(device: int) -> int:
    """Returns 63 bits that identify a device of this machine among those of all machines, or 0 if it cannot."""
    kernel = kernel_id()
    if not kernel:
        return 0
    return (kernel ^ device) & ((1 << 63) - 1)


@functools.cache
def kernel_id() -> int:
    """Returns the random number that identifies the running kernel, or 0 if it has none."""
    try:
        return uuid.UUID(Path("/proc/sys/kernel/random/boot_id").read_text().strip()).int
    except OSError, ValueError:
        return 0


def allocated_bytes(status: os.stat_result) -> int:
    """Returns the space that a file takes on its file system, which is less than its size if it has holes."""
    return status.st_blocks * 512


def make_private(path: Path) -> None:
    """Removes group and other permissions from a file or directory, ignoring errors."""
    with suppress(OSError):
        mode = path.stat().st_mode
        if mode & (stat.S_IRWXG | stat.S_IRWXO):
            path.chmod(mode & stat.S_IRWXU)


def make_direct_buffer(size: int) -> memoryview:
    """Returns a page-aligned buffer for direct reads.

    Its pages are allocated at once, because btrfs silently reads from the page cache into memory that is not resident.
    """
    return memoryview(mmap.mmap(-1, size, flags=mmap.MAP_PRIVATE | mmap.MAP_POPULATE))


def _skip_written(
    buffers: list[bytes | bytearray | memoryview], count: int
) -> list[bytes | bytearray | memoryview]:
    """Returns the buffers without their first `count` bytes."""
    for index, buffer in enumerate(buffers):
        if count < len(buffer):
            return [memoryview(buffer)[count:], *buffers[index + 1 :]]
        count -= len(buffer)
    return []

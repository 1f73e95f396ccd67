"""Wraps the operating system's file functions in one object, so that tests can record each call or make it fail."""

import errno
import fcntl
import os
import stat
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path


class FileOps:
    """The file functions that drives use. All of them block: call them in a worker thread."""

    _read_flags = 0

    def create(self, path: Path) -> int:
        """Open a new file for writing. Raises FileExistsError: a name is never reused."""
        return os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600)

    def open_read(self, path: Path) -> int:
        """Open for reading."""
        return os.open(path, os.O_RDONLY | os.O_CLOEXEC)

    def open_past_cache(self, path: Path) -> int:
        """Open for reading from the disk itself, and not from the page cache, which keeps what clients read.

        Reads must begin at multiples of a page, into buffers that do.
        """
        flags = os.O_RDONLY | os.O_CLOEXEC
        try:
            return os.open(path, flags | os.O_DIRECT)
        except OSError as error:
            if (
                error.errno != errno.EINVAL
            ):  # a file system without such reads, for example in memory
                raise
        fd = os.open(path, flags)
        os.posix_fadvise(fd, 0, 0, os.POSIX_FADV_NOREUSE)
        return fd

    def append(
        self, fd: int, offset: int, buffers: Sequence[bytes | bytearray | memoryview]
    ) -> int:
        """Write all buffers at `offset`; returns the bytes written."""
        total = 0
        pending = list(buffers)
        while pending:
            batch = pending[:512]  # below IOV_MAX
            wanted = sum(len(buffer) for buffer in batch)
            written = os.pwritev(fd, batch, offset + total)
            total += written
            if written == wanted:
                del pending[:512]
            else:
                pending = _skip_written(pending, written)
        return total

    def bypass_cache(self, fd: int, *, on: bool) -> bool:
        """Write past the page cache from now on, or through it again. False: the file system knows no such writes.

        Past it, writes must begin and end at multiples of a page, and come from memory that begins at one.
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
        """Fill the buffers from `offset`; returns the bytes read, fewer at the end of the file."""
        total = 0
        for at in range(0, len(buffers), 512):
            batch = buffers[at : at + 512]
            got = os.preadv(fd, batch, offset + total, self._read_flags)
            total += got
            if got != sum(len(buffer) for buffer in batch):
                break
        return total

    def sync_file(self, fd: int) -> None:
        """Make the file's content and size durable."""
        os.fdatasync(fd)

    def evict(self, path: Path) -> None:
        """Make a file durable and drop it from the page cache, so that later reads show what the medium holds.

        After a failed fsync Linux keeps the unwritten pages, marked as clean (Rebello et al., "Can Applications
        Recover from fsync Failures?", 2020). Raises OSError.
        """
        fd = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
        try:
            os.fdatasync(fd)  # dirty pages cannot be dropped
            os.posix_fadvise(fd, 0, 0, os.POSIX_FADV_DONTNEED)
        finally:
            os.close(fd)

    def sync_directory(self, path: Path) -> None:
        """Make the directory's entries durable."""
        fd = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
        try:
            os.fsync(fd)
        finally:
            os.close(fd)

    def close(self, fd: int) -> None:
        """Close a file."""
        os.close(fd)

    def unlink(self, path: Path) -> None:
        """Remove a file, if it exists."""
        path.unlink(missing_ok=True)

    def replace(self, old: Path, new: Path) -> None:
        """Give a file the name of another, which goes with that."""
        old.replace(new)

    def free_bytes(self, path: Path) -> tuple[int, int]:
        """(total, free) bytes of the file system; `free` is what this process may use. (0, 0): it reports no size."""
        stat = os.statvfs(path)
        return stat.f_blocks * stat.f_frsize, stat.f_bavail * stat.f_frsize

    def free_inodes(self, path: Path) -> tuple[int, int]:
        """(total, free) inodes of the file system. (0, 0): it has no fixed number of them, as Btrfs."""
        stat = os.statvfs(path)
        return stat.f_files, stat.f_favail


class CachedFileOps(FileOps):
    """Reads only what lies in the page cache. Otherwise, or if the file system cannot tell, `read` raises OSError."""

    _read_flags = os.RWF_NOWAIT


def make_private(path: Path) -> None:
    """Remove the rights of group and others from a file or folder, if this process may change them."""
    with suppress(OSError):
        mode = path.stat().st_mode
        if mode & (stat.S_IRWXG | stat.S_IRWXO):
            path.chmod(mode & stat.S_IRWXU)


def _skip_written(
    buffers: list[bytes | bytearray | memoryview], count: int
) -> list[bytes | bytearray | memoryview]:
    """The buffers without their first `count` bytes."""
    for index, buffer in enumerate(buffers):
        if count < len(buffer):
            return [memoryview(buffer)[count:], *buffers[index + 1 :]]
        count -= len(buffer)
    return []

"""Appends to a file in whole pages with direct I/O.

This keeps the page cache for data that clients read. It is also cheaper, because filling the cache costs several times
as much as the write itself when the kernel must reclaim memory first.
"""

import errno
import mmap
from collections.abc import Sequence

from cluster.drives.drive import Blob
from cluster.engine.local.file_system.file_ops import FileOps

DISK_PAGE = 4096  # a multiple of every common sector size
DIRECT_WRITE_BYTES = 512 * 1024  # bytes per write
_MAX_FREE_BUFFERS = 8

_free: list[memoryview] = []  # aligned buffers for reuse, shared by all threads


class WholePages:
    """An appender that holds back a partial last page until `finish`. It is not thread-safe."""

    def __init__(self, fd: int, files: FileOps) -> None:
        self._fd = fd
        self._files = files
        self._is_direct = files.bypass_cache(fd, on=True)
        self._offset = 0
        self._rest = b""

    def append(self, buffers: Sequence[Blob]) -> int:
        """Writes all complete pages and buffers the remainder. Returns the total length of `buffers`."""
        try:
            aligned = _free.pop()
        except IndexError:
            aligned = memoryview(mmap.mmap(-1, DIRECT_WRITE_BYTES))  # page-aligned
        filled = len(self._rest)
        aligned[:filled] = self._rest
        for buffer in buffers:
            left = memoryview(buffer)
            while left:
                piece = left[: DIRECT_WRITE_BYTES - filled]
                aligned[filled : filled + len(piece)] = piece
                filled += len(piece)
                left = left[len(piece) :]
                if filled == DIRECT_WRITE_BYTES:
                    self._write(aligned)
                    filled = 0
        whole = filled // DISK_PAGE * DISK_PAGE
        if whole:
            self._write(aligned[:whole])
        self._rest = bytes(aligned[whole:filled])
        if len(_free) < _MAX_FREE_BUFFERS:
            _free.append(aligned)
        return sum(map(len, buffers))

    def _write(self, pages: memoryview) -> None:
        """Writes whole pages from an aligned buffer, through the page cache if direct I/O turns out not to work."""
        try:
            self._offset += self._files.append(self._fd, self._offset, [pages])
        except OSError as error:
            if error.errno != errno.EINVAL or not self._is_direct:
                raise
            self._go_through_cache()  # some file systems reject O_DIRECT only on write
            self._offset += self._files.append(self._fd, self._offset, [pages])

    def _go_through_cache(self) -> None:
        if self._is_direct:
            self._is_direct = False
            self._files.bypass_cache(self._fd, on=False)

    def finish(self) -> None:
        """Writes the remaining partial page. The caller must sync the file."""
        if self._rest:
            self._go_through_cache()
            self._files.append(self._fd, self._offset, [self._rest])

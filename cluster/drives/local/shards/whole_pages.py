"""Appends to a file in whole pages, past the page cache.

The cache is for what clients read. To fill it costs several times as much as the write itself where the system has to
find the memory first.
"""

import errno
import mmap
from collections.abc import Sequence

from cluster.drives.drive import Blob
from cluster.drives.local.file_ops import FileOps

DISK_PAGE = 4096  # a multiple of the sectors of all disks
ROOM_BYTES = 512 * 1024  # written at a time
_MOST_KEPT = 8

_free: list[memoryview] = []  # memory for the next calls, of any thread and file


class WholePages:
    """Appends to one file, and keeps what does not fill a page until `finish`. For one thread at a time."""

    def __init__(self, fd: int, files: FileOps) -> None:
        self._fd, self._files = fd, files
        self._is_direct = files.bypass_cache(fd, on=True)
        self._offset = 0
        self._rest = b""

    def append(self, buffers: Sequence[Blob]) -> int:
        """Write all whole pages that there are now. Returns the bytes that were taken."""
        try:
            room = _free.pop()
        except IndexError:
            room = memoryview(mmap.mmap(-1, ROOM_BYTES))  # begins at a page
        filled = len(self._rest)
        room[:filled] = self._rest
        for buffer in buffers:
            left = memoryview(buffer)
            while left:
                piece = left[: ROOM_BYTES - filled]
                room[filled : filled + len(piece)] = piece
                filled, left = filled + len(piece), left[len(piece) :]
                if filled == ROOM_BYTES:
                    self._write(room)
                    filled = 0
        whole = filled // DISK_PAGE * DISK_PAGE
        if whole:
            self._write(room[:whole])
        self._rest = bytes(room[whole:filled])
        if len(_free) < _MOST_KEPT:
            _free.append(room)
        return sum(map(len, buffers))

    def _write(self, pages: memoryview) -> None:
        try:
            self._offset += self._files.append(self._fd, self._offset, [pages])
        except OSError as error:
            if error.errno != errno.EINVAL or not self._is_direct:
                raise
            self._go_through_cache()  # the file system says only now that it knows no such writes
            self._offset += self._files.append(self._fd, self._offset, [pages])

    def _go_through_cache(self) -> None:
        if self._is_direct:
            self._is_direct = False
            self._files.bypass_cache(self._fd, on=False)

    def finish(self) -> None:
        """Write the rest. The caller syncs the file."""
        if self._rest:
            self._go_through_cache()
            self._files.append(self._fd, self._offset, [self._rest])

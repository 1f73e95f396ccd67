"""Returns the free pages of an index to the file system, by punching holes into its file (I29).

The database does not change, so this needs no free space and no transaction, and a power cut may undo any part of it.
"""

import errno
import os
from pathlib import Path
from typing import NamedTuple

import apsw

from cluster.engine.index.file_format.free_list import find_first_trunk, offset_of, parse_trunk
from cluster.engine.index.sqlite import PAGE_BYTES
from cluster.engine.local.file_system.file_ops import FileOps, allocated_bytes

# A step ends with the trunk at which it reaches one of these. A trunk lists 4 MiB.
_STEP_TRUNKS = 16
_STEP_HOLES = 256
# Some FUSE file systems refuse with EINVAL, and system call filters with EPERM. Neither means that the disk is broken.
_NO_HOLES = frozenset({errno.EOPNOTSUPP, errno.ENOSYS, errno.EINVAL, errno.EPERM})


class _Cursor(NamedTuple):
    """The last trunk that a pass has finished."""

    page: int
    content: bytes


class FreePages:
    """The free pages of one index. All methods block, and raise OSError.

    A *pass* follows the free list from its head, where the most recently freed pages are, until it has returned what
    was reclaimable when it began. It consists of steps, between which the list may change.

    Attributes:
        is_supported: False once the file system has refused to punch a hole.
        residue: The bytes that look reclaimable, although a whole pass has not returned them. They are the file
            system's own overhead, or share its blocks with pages that are in use.
    """

    def __init__(self, index: Path, files: FileOps) -> None:
        self._files = files
        self._fd = files.open_update(index)
        self.is_supported = True
        self.residue = 0
        self.file_bytes = 0  # the space that the index took at the last measurement
        self._cursor: _Cursor | None = None
        # The current pass aims to return `_wanted` bytes. It has returned some, and has read some trunks.
        self._wanted = 0
        self._returned = 0
        self._trunks = 0

    def close(self) -> None:
        """Closes the file. That drops all POSIX locks of the process on it, so SQLite must have closed it before."""
        self._files.close(self._fd)

    def measure(self, free_list_bytes: int) -> int:
        """Returns how many bytes of the free list are reclaimable, because they are not holes yet."""
        stat = os.fstat(self._fd)
        self.file_bytes = allocated_bytes(stat)
        holes = max(0, stat.st_size - self.file_bytes)
        reclaimable = max(0, free_list_bytes - holes)
        self.residue = min(self.residue, reclaimable)
        return reclaimable

    def step(self, free_list_bytes: int, slack: int) -> bool:
        """Punches a bounded number of holes, and returns whether the pass has more to do. It may leave `slack` bytes.

        Call it only within `Index.frozen_file`. Raises apsw.CorruptError if the free list is damaged.
        """
        page = self._resume()
        trunks = 0
        holes = 0
        if not page:  # a new pass begins at the head of the list
            page = find_first_trunk(self._read(1))
            self._returned = 0
            self._trunks = 0
            self._wanted = self.measure(free_list_bytes) - self.residue - slack
        while page and self._returned < self._wanted and self.is_supported:
            content = self._read(page)
            trunk = parse_trunk(content)
            before = os.fstat(self._fd)
            trunks += 1
            self._trunks += 1
            if self._trunks * PAGE_BYTES > before.st_size:
                raise apsw.CorruptError("the free list is circular")
            for offset, length in trunk.runs():
                self._punch(offset, length)
                holes += 1
            self._returned += allocated_bytes(before) - allocated_bytes(os.fstat(self._fd))
            has_done_enough = trunks >= _STEP_TRUNKS or holes >= _STEP_HOLES
            can_resume = trunk.following and trunk.leaves  # see `_resume`
            if has_done_enough and can_resume:
                self._cursor = _Cursor(page, content)
                return True
            page = trunk.following
        # If a whole pass has returned nothing, the rest only looks reclaimable, and must not start another one.
        was_futile = not page and self._wanted > 0 and self._returned <= 0
        if was_futile and self.is_supported:
            self.residue += self._wanted + slack
        return False

    def _resume(self) -> int:
        """Returns the trunk at which the pass continues, or 0 if it must begin again.

        SQLite takes a trunk off the list only after all its leaves, and rewrites it for each of them. An unchanged
        trunk is therefore still on the list. An object would have to guess all its page numbers to imitate it, and
        would also have to leave zeros in its first leaf.
        """
        cursor = self._cursor
        self._cursor = None
        if cursor is None or self._read(cursor.page) != cursor.content:
            return 0
        trunk = parse_trunk(cursor.content)
        return trunk.following if self._read(trunk.leaves[0]) == bytes(PAGE_BYTES) else 0

    def _read(self, page: int) -> bytes:
        buffer = bytearray(PAGE_BYTES)
        count = self._files.read(self._fd, [buffer], offset_of(page))
        return bytes(buffer[:count])

    def _punch(self, offset: int, length: int) -> None:
        """Frees the blocks of a range of the file, or clears `is_supported` if the file system cannot do that."""
        try:
            self._files.punch_hole(self._fd, offset, length)
        except OSError as error:
            if error.errno not in _NO_HOLES:
                raise
            self.is_supported = False

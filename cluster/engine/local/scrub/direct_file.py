"""Reads a file with direct I/O, and narrows read errors down to pages. Everything here blocks."""

import errno
import os
from contextlib import ExitStack
from pathlib import Path
from typing import NamedTuple

from cluster.engine.index.sqlite import PAGE_BYTES
from cluster.engine.local.file_system.file_ops import FileOps, make_direct_buffer
from cluster.engine.os_errors import ErrorClass, classify_error

PIECE_BYTES = 1 << 20  # bytes per read, which bounds the delay for clients
_MAX_ERRORS = 16  # in one piece, because a disk can take seconds for each
_FOLIO_BYTES = 2 << 20  # the largest unit of the page cache
_ADVISED_BYTES = 128 << 10  # the kernel may ignore the rest of a larger request

type Damage = OSError | str  # a failed read, or what is wrong with the bytes
DIFFERS = "the disk returns other bytes than were written"


class FilePiece(NamedTuple):
    """Consecutive bytes of a file, in which zeros stand for the unreadable pages."""

    start: int
    data: bytes
    unreadable: dict[int, OSError]  # by offset in the file

    @property
    def stop(self) -> int:
        """The offset after the last byte."""
        return self.start + len(self.data)


class DirectFile:
    """An open file, as the disk has it and as the page cache has it. Only `isolate` evicts anything from the cache."""

    def __init__(self, path: Path, files: FileOps) -> None:
        self._files = files
        with ExitStack() as stack:
            self._cached = files.open_read(path)
            stack.callback(files.close, self._cached)
            os.posix_fadvise(self._cached, 0, 0, os.POSIX_FADV_RANDOM)
            self._direct = files.open_direct(path)
            stack.callback(files.close, self._direct)
            self.close = stack.pop_all().close

    def find_data(self, offset: int) -> int | None:
        """Returns the offset of the first page from `offset` on that is not a hole, or None if there is none."""
        try:
            return os.lseek(self._direct, offset, os.SEEK_DATA) // PAGE_BYTES * PAGE_BYTES
        except OSError as error:
            if error.errno != errno.ENXIO:
                raise
            return None

    def read(self, start: int, length: int = PIECE_BYTES) -> FilePiece:
        """Reads from the disk. The piece is shorter at the end of the file, and after many errors."""
        data = self._try_read(start, length)
        if not isinstance(data, OSError):
            return FilePiece(start, data, {})
        # The read has failed somewhere, so the pages are read one by one to find out where.
        pages = []
        unreadable = {}
        for offset in range(start, min(start + length, os.fstat(self._direct).st_size), PAGE_BYTES):
            page = self._try_read(offset, PAGE_BYTES)
            if isinstance(page, OSError):
                unreadable[offset] = page
                page = bytes(PAGE_BYTES)
            pages.append(page)
            if len(unreadable) == _MAX_ERRORS or len(page) < PAGE_BYTES:
                break
        return FilePiece(start, b"".join(pages), unreadable)

    def read_cached(self, start: int, length: int) -> bytes | None:
        """Returns what an ordinary read gets, or None if the disk fails it."""
        buffer = bytearray(length)
        try:
            return bytes(buffer[: self._files.read(self._cached, [buffer], start)])
        except OSError as error:
            if classify_error(error) is not ErrorClass.BROKEN:
                raise
            return None

    def isolate(self, offset: int) -> None:
        """Caches the pages around an offset one by one. Linux otherwise fails a whole folio for one bad sector."""
        start = offset - offset % _FOLIO_BYTES
        os.posix_fadvise(self._cached, start, _FOLIO_BYTES, os.POSIX_FADV_DONTNEED)
        for piece in range(start, start + _FOLIO_BYTES, _ADVISED_BYTES):
            os.posix_fadvise(self._cached, piece, _ADVISED_BYTES, os.POSIX_FADV_WILLNEED)

    def _try_read(self, start: int, length: int) -> bytes | OSError:
        """Reads with direct I/O. An error of the disk is returned, and any other error is raised."""
        aligned = make_direct_buffer(length)
        try:
            return bytes(aligned[: self._files.read(self._direct, [aligned], start)])
        except OSError as error:
            if error.errno == errno.EINVAL and self._files.bypass_cache(self._direct, on=False):
                # The file system accepts O_DIRECT, but not reads with this alignment.
                return bytes(aligned[: self._files.read(self._direct, [aligned], start)])
            if classify_error(error) is not ErrorClass.BROKEN:
                raise
            return error

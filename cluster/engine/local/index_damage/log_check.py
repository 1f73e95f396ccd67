"""Finds damage in the write-ahead log of an index, which SQLite would not report (ADR 18). All I/O blocks.

SQLite verifies frames only when it opens the log, and silently drops everything after a bad one. The checksum VFS does
not cover the log, so a checkpoint would give a damaged page a valid checksum.
"""

import os
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, suppress
from pathlib import Path

import apsw

from cluster.base.presence import exists
from cluster.engine.index.file_format.btree import decode_columns, parse_node
from cluster.engine.index.file_format.log_frames import (
    FRAME_BYTES,
    HEADER_BYTES,
    LogFrame,
    find_end,
    is_valid_header,
    offset_of_frame,
    parse_frames,
)
from cluster.engine.index.group_commit import COMMIT_SEQ
from cluster.engine.index.sqlite import INDEX_FILE, PAGE_BYTES, Index, load_checksums
from cluster.engine.index.wal_link import find_log
from cluster.engine.local.file_system.file_ops import FileOps
from cluster.engine.local.medium import can_read
from cluster.engine.local.scrub.direct_file import DirectFile
from cluster.engine.os_errors import DamagedIndexError

_FRAMES_AT_A_TIME = 64  # more would need blocks that malloc maps anew each time


class StoredLog:
    """The log of a closed index, as the disk has it. The constructor reads all of it, and raises OSError."""

    def __init__(self, path: Path, files: FileOps) -> None:
        self._size = path.stat().st_size
        self.unreadable: dict[int, OSError] = {}  # by the offsets of their pages in the file
        with closing(DirectFile(path, files)) as self._file:
            header = self._read(0, HEADER_BYTES).ljust(HEADER_BYTES, b"\0")
            # SQLite syncs the header before it writes a frame.
            self._lacks_header = self._size > HEADER_BYTES and not is_valid_header(header)
            count = 0 if self._lacks_header else (self._size - HEADER_BYTES) // FRAME_BYTES
            self.frames = list(_read_frames(self._read, header, range(count)))
            self.end = find_end(self.frames)
            # The number of the last commit before an unreadable part, or 0.
            self.last_commit = self._find_last_commit() if self.unreadable else 0

    def _find_last_commit(self) -> int:
        """Returns the commit number in the last logged page of the control table, or 0 if there is none.

        It searches the committed frames backwards, and parses their pages itself, because the index is not open.
        """
        for number in range(self.end.committed, 0, -1):
            page = self._read(offset_of_frame(number) - PAGE_BYTES, offset_of_frame(number))
            with suppress(ValueError):  # not a page of a B-tree
                for cell in parse_node(page).cells:
                    if cell.rowid is not None:  # a row of `body`
                        continue
                    match list(decode_columns(cell.local)):
                        case [str(name), bytes(value)] if name == COMMIT_SEQ:
                            return int(value)
        return 0

    def find_loss(self, *, has_last_commit: bool = False) -> DamagedIndexError | None:
        """Returns the error that says why the log lacks commits, if it does.

        An unreadable end counts as such a loss, unless the caller knows that the last commit lies before it.
        """
        # SQLite's recovery would stop at this offset. The question is whether that is a bad sector.
        start = 0 if self._lacks_header else offset_of_frame(self.end.valid)
        pages = range(start - start % PAGE_BYTES, start + FRAME_BYTES, PAGE_BYTES)
        error = next((self.unreadable[page] for page in pages if page in self.unreadable), None)
        if self._lacks_header or self.end.drops_commits or (error and not has_last_commit):
            what = f"cannot be read ({error.strerror})" if error else "fails its checksum"
            message = f"its log {what} at byte {start}, so the commits from there on are lost"
            return DamagedIndexError(message, is_unreadable=error is not None)
        return None

    def _read(self, start: int, stop: int) -> bytes:
        """Returns a range of the file, with zeros for its unreadable pages. Direct I/O reads only whole pages."""
        offset = start - start % PAGE_BYTES
        aligned_stop = stop + -stop % PAGE_BYTES
        pieces = []
        while offset < min(stop, self._size):
            piece = self._file.read(offset, aligned_stop - offset)
            if not piece.data:
                break
            self.unreadable |= piece.unreadable
            pieces.append(piece.data)
            offset = piece.stop
        return b"".join(pieces)[start % PAGE_BYTES :][: stop - start]


def recover_index(root: Path, vfs: str, files: FileOps, *, last_commit: int | None) -> Index:
    """Verifies the log of an index, and opens the index for writing.

    `last_commit` is the number of the last commit that the drive has acknowledged, if that is known.

    Raises:
        DamagedIndexError: Commits are lost. The log is left as it is, so that every opening finds the same.
        OSError, apsw.Error: The index cannot be read or written.
    """
    # A log that ends before this commit would put old pages among the new ones of the file.
    checkpointed = int(read_checkpointed_value(root / INDEX_FILE, vfs, COMMIT_SEQ) or 0)
    _prepare_log(root / INDEX_FILE, files, checkpointed, last_commit)
    with ExitStack() as on_error:
        index = Index(root, vfs=vfs, writable=True)
        on_error.callback(index.close, checkpoint=False)
        if checkpointed and int(index.value(COMMIT_SEQ) or 0) < checkpointed:
            raise DamagedIndexError("its log has lost commits since the last checkpoint")
        on_error.pop_all()
    return index


def _prepare_log(index: Path, files: FileOps, checkpointed: int, last_commit: int | None) -> None:
    """Raises DamagedIndexError if the log has lost commits, and cuts off an unused end that has bad sectors.

    `checkpointed` is the last commit in the database file. If the whole disk fails, this raises OSError.
    """
    path = find_log(index) if exists(index) else None
    if path is None:
        return
    log = StoredLog(path, files)
    if log.unreadable and not can_read(index.parent, files):
        raise log.unreadable[min(log.unreadable)]
    has_last_commit = last_commit is not None and (log.last_commit or checkpointed) >= last_commit
    loss = log.find_loss(has_last_commit=has_last_commit)
    if loss is not None:
        raise loss
    if log.unreadable:
        os.truncate(path, offset_of_frame(log.end.committed))
        files.evict(path)


def read_checkpointed_value(index: Path, vfs: str, name: str) -> bytes | None:
    """Returns a control value in the file of a closed database, or None if that is of no use without its log."""
    load_checksums()
    uri = f"{index.absolute().as_uri()}?immutable=1"
    flags = apsw.SQLITE_OPEN_READONLY | apsw.SQLITE_OPEN_URI
    with suppress(apsw.Error), closing(apsw.Connection(uri, flags=flags, vfs=vfs)) as db:
        value = db.execute("SELECT value FROM ctl WHERE name=?", (name,)).get
        return value if isinstance(value, bytes) else None
    return None


def are_frames_intact(fd: int, frames: range, files: FileOps) -> bool:
    """Verifies frames of an open log as a checkpoint would read them. Raises OSError."""

    def read(start: int, stop: int) -> bytes:
        data = bytearray(stop - start)
        files.read(fd, [data], start)
        return bytes(data)

    parsed = _read_frames(read, read(0, HEADER_BYTES), frames)
    return sum(frame.is_valid for frame in parsed) == len(frames)


def _read_frames(
    read: Callable[[int, int], bytes], header: bytes, frames: range
) -> Iterator[LogFrame]:
    """Yields those of these frames that have the log's salt. `read` returns the bytes between two offsets."""
    for start in frames[::_FRAMES_AT_A_TIME]:
        first = max(start - 1, 0)  # a checksum continues that of the frame before it
        stop = min(start + _FRAMES_AT_A_TIME, frames.stop)
        data = read(offset_of_frame(first), offset_of_frame(stop))
        yield from (frame for frame in parse_frames(header, data, first) if frame.number >= start)

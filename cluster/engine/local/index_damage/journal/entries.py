"""The entries of a journal, and the frames that hold them. docs/formats/journal.md has the format. All I/O blocks."""

import enum
import os
import struct
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

import crc32c
import msgspec

from cluster.base.ids import DriveId
from cluster.engine.local.file_system.file_ops import FileOps

JOURNAL_FILE = "journal"
JOURNAL_VERSION = 1
JOURNAL_SALT_BYTES = 8
_HEAD = struct.Struct(">8sII")  # the salt, and the length and the CRC32C of the entry
_FOOT = struct.Struct(">I")  # the length again
_SEARCH_BYTES = 1 << 20


class JournalStart(msgspec.Struct, frozen=True, array_like=True, tag=1):
    """The first entry."""

    version: int
    drive: bytes


class JournalRows(msgspec.Struct, frozen=True, array_like=True, tag=2):
    """A piece of the snapshot. It replaces all rows of a table whose keys follow `after`, which is () at the start."""

    table: str
    after: tuple[Any, ...]
    rows: list[tuple[Any, ...]]


class JournalCommit(msgspec.Struct, frozen=True, array_like=True, tag=3, gc=False):
    """The changes of a batch, as `list_changes` yields them, and the notes of `note_former_versions`."""

    commit: int
    time_ms: int
    changes: list[tuple[Any, ...]]


class JournalPhase(enum.IntEnum):
    """What a mark says about the entries before it."""

    COMPLETE = 1  # they include the whole snapshot
    CLOSED = 2  # the drive was closed after them
    OUTDATED = 3  # the index has made later commits


class JournalMark(msgspec.Struct, frozen=True, array_like=True, tag=4):
    """A change of the journal's phase."""

    commit: int
    time_ms: int
    phase: JournalPhase
    index_mtime_ns: int = 0  # that of meta.db, if the phase is CLOSED


type Entry = JournalStart | JournalRows | JournalCommit | JournalMark
encode_entry = msgspec.msgpack.Encoder().encode
_decoder: msgspec.msgpack.Decoder[Entry] = msgspec.msgpack.Decoder(Entry)


class JournalEnd(msgspec.Struct, frozen=True):
    """The last intact entry of a journal, and the offset after it."""

    entry: JournalCommit | JournalMark
    offset: int
    salt: bytes
    is_torn: bool  # other bytes follow, which may have been acknowledged commits

    @property
    def phase(self) -> JournalPhase:
        """The phase of the journal."""
        return self.entry.phase if isinstance(self.entry, JournalMark) else JournalPhase.COMPLETE


class DamagedJournalError(Exception):
    """A journal lacks entries before its end."""


def wall_ms() -> int:
    """Returns the time for an entry."""
    return time.time_ns() // 1_000_000  # noqa: TID251 - threads have no Trio clock


def pack_frame(salt: bytes, offset: int, entry: bytes) -> bytes:
    """Returns the frame of an encoded entry. It is valid only at this offset of the file with this salt."""
    length = len(entry)
    crc = crc32c.crc32c(entry, offset & 0xFFFF_FFFF, gil_release_mode=0)
    return _HEAD.pack(salt, length, crc) + entry + _FOOT.pack(length)


class JournalReader:
    """Reads the bytes that an open journal has at the time of this call. All methods raise OSError."""

    def __init__(self, fd: int, files: FileOps, read_ahead: int = 0) -> None:
        """Reading `read_ahead` bytes at a time saves system calls, but a bad sector then hides that many before it."""
        self._fd = fd
        self._files = files
        self.size = os.fstat(fd).st_size
        self._read_ahead = read_ahead
        self._buffer = bytearray()
        self._buffer_offset = 0
        self.salt = bytes(self._read(0, JOURNAL_SALT_BYTES))

    def read_entries(self, offset: int = 0) -> Iterator[tuple[Entry, int]]:
        """Yields the entries from an offset on, each with the offset after it.

        A torn last frame, which a crash or a copy leaves, is ignored. Any other bad frame raises DamagedJournalError.
        """
        while frame := self.read_frame(offset):
            yield frame
            _, offset = frame
        # Every frame begins with the salt. If that occurs again, the bad frame was not the last one.
        for start in range(offset + 1, self.size, _SEARCH_BYTES):
            if self.salt in self._read(start, _SEARCH_BYTES + JOURNAL_SALT_BYTES):
                raise DamagedJournalError(f"it fails its checksum at byte {offset}")

    def read_frame(self, offset: int) -> tuple[Entry, int] | None:
        """Returns the entry at an offset and the offset after it, or None if there is no intact frame."""
        if not 0 <= offset <= self.size - _HEAD.size:
            return None
        salt, length, _ = _HEAD.unpack(self._read(offset, _HEAD.size))
        stop = offset + _HEAD.size + length + _FOOT.size
        if salt != self.salt or stop > self.size:
            return None
        if self._read(stop - _FOOT.size, _FOOT.size) != _FOOT.pack(length):
            return None  # a wrong length must not cost gigabytes of memory
        frame = self._read(offset, stop - offset)
        entry = bytes(frame[_HEAD.size : -_FOOT.size])
        with suppress(msgspec.DecodeError):
            if frame == pack_frame(salt, offset, entry):
                return _decoder.decode(entry), stop
        return None

    def find_end(self, drive: DriveId) -> JournalEnd | None:
        """Returns the last intact commit or mark, or None if the file is no journal of this drive.

        It searches backwards for the salt with which every frame begins, so it does not read the whole file.
        """
        first = self.read_frame(0)
        if first is None or first[0] != JournalStart(JOURNAL_VERSION, drive):
            return None
        for start in reversed(range(0, self.size, _SEARCH_BYTES)):
            data = self._read(start, _SEARCH_BYTES + JOURNAL_SALT_BYTES)
            candidate = data.rfind(self.salt)
            while candidate >= 0:
                frame = self.read_frame(start + candidate)
                if frame is not None:
                    entry, stop = frame
                    if isinstance(entry, JournalCommit | JournalMark):
                        return JournalEnd(entry, stop, self.salt, is_torn=stop < self.size)
                candidate = data.rfind(self.salt, 0, candidate)
        return None

    def _read(self, offset: int, length: int) -> bytearray:
        """Returns a range of the file, through the read-ahead buffer if it is shorter than that."""
        if length >= self._read_ahead:
            return self._read_file(offset, length)
        if not 0 <= offset - self._buffer_offset <= len(self._buffer) - length:
            self._buffer = self._read_file(offset, self._read_ahead)
            self._buffer_offset = offset
        start = offset - self._buffer_offset
        return self._buffer[start : start + length]

    def _read_file(self, offset: int, length: int) -> bytearray:
        """Reads a range, which is cut at the end of the file. Raises OSError if it has a bad sector."""
        data = bytearray(min(length, self.size - offset))
        count = self._files.read(self._fd, [data], offset)
        if count < len(data):
            # A read stops short of a bad sector, and only the next one fails.
            self._files.read(self._fd, [memoryview(data)[count:]], offset + count)
        return data


@contextmanager
def open_journal(root: Path, files: FileOps, *, read_ahead: int = 0) -> Iterator[JournalReader]:
    """Opens the journal of the drive at `root` for reading. Raises OSError."""
    fd = files.open_read(root / JOURNAL_FILE)
    try:
        yield JournalReader(fd, files, read_ahead)
    finally:
        files.close(fd)

"""Computes whether the move fits into the volumes, in bytes and in inodes, at each step and at its end (ADR 117).

It follows the order of the move. First the files of the keys that need no copy are removed. Then each other version is
copied, and its files are removed.
"""

import math
import os
import stat
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path

import attrs

from cli.minio.volume_import.reading import MINIO_BLOCK_BYTES
from cli.minio.volume_import.removal.matching import VersionPair, directory_of
from cli.output.text import format_size
from cluster.base.path_sizes import INLINE_LIMIT, ROW_SHARD_BYTES
from cluster.drives.drive import DriveStatus
from cluster.engine.index.sqlite import PAGE_BYTES
from cluster.engine.local.index_damage.journal.entries import JOURNAL_FILE
from cluster.engine.local.space.free_space import FreeSpace
from cluster.register.records import Version

KEYS_AT_ONCE = 16  # in the move
_BLOCK_BYTES = 4096  # of a file system
_STAT_BLOCK_BYTES = 512
_LOG_BYTES = 4 << 20  # of the write-ahead log of an index, until its checkpoint
_SHARD_DIRECTORIES = 256
_REFERENCE_BYTES = 450  # by which the index grows for a part, besides the key and the data
_FRAME_BYTES = 256  # of a shard file, besides the key and the blocks
_BLOCK_GROWTH = 1.0004  # by the checksums of the blocks and the stripes of a shard file
# See "B-tree Pages" in https://www.sqlite.org/fileformat.html.
_CELL_BYTES = 24
_USABLE_BYTES = PAGE_BYTES - 24
_LEAST_LOCAL_BYTES = 489
_MOST_LOCAL_BYTES = _USABLE_BYTES - 35


@attrs.define
class SpaceDemand:
    """What the move takes of one resource of a file system, relative to the present.

    Attributes:
        cleared: What the keys that need no copy free at the start.
        level: What the other keys have added so far. It is negative if they have freed more.
        highest_level: The most that they have added between two keys.
        peak: The most that they have added while a version exists twice.
    """

    cleared: float = 0.0
    level: float = 0.0
    highest_level: float = 0.0
    peak: float = 0.0

    def take(self, amount: float) -> None:
        """Counts a copy."""
        self.level += amount
        self.peak = max(self.peak, self.level)

    def finish_key(self) -> None:
        """Notes the level after a key has been moved."""
        self.highest_level = max(self.highest_level, self.level)

    def find_shortfall(self, free: int, reserve: int, slack: float) -> int:
        """Returns how much is lacking. A full drive takes writes again only at 1.5 times its reserve."""
        needed = max(self.peak + reserve, self.highest_level + 1.5 * reserve) + slack
        return max(0, math.ceil(needed - self.cleared - free))


@attrs.define
class _FileSystem:
    """A file system of the store. `drives` and `indexes` are the drives whose shard files and whose index it holds."""

    path: Path
    drives: list[Path] = attrs.field(factory=list)
    indexes: list[Path] = attrs.field(factory=list)
    space: SpaceDemand = attrs.field(factory=SpaceDemand)
    inodes: SpaceDemand = attrs.field(factory=SpaceDemand)
    largest_small_copy: float = 0.0  # in bytes; the move copies several of these at once


class MoveSpace:
    """The space that a move needs on the drives in `statuses`, with a code of k+m. The constructor blocks."""

    def __init__(self, statuses: Sequence[DriveStatus], k: int, m: int, policy: FreeSpace) -> None:
        self._k = k
        self._policy = policy
        self._has_copies = False
        self._file_systems: dict[int, _FileSystem] = {}
        present = [status for status in statuses if status.usage is not None]
        self._share = min(1.0, (k + m) / max(1, len(present)))  # of the versions, on each drive
        for status in present:
            drive = Path(status.path)
            index = drive if status.index is None else Path(status.index.directory)
            self._find_file_system(drive).drives.append(drive)
            self._find_file_system(index).indexes.append(drive)

    def add_key(
        self, key: str, pairs: Sequence[VersionPair], files: Mapping[str, Sequence[os.stat_result]]
    ) -> None:
        """Counts the next key in the order of the move. `files` is the result of `stat_files`."""
        if not any(pair.is_external for pair in pairs):
            for group in files.values():
                self._free(group, is_at_start=True)
            return
        self._has_copies = True
        left = dict(files)
        users = Counter(directory_of(pair.original) for pair in pairs)
        for original, stored in sorted(pairs, key=lambda pair: pair.is_external):
            if stored is not None and stored.external is not None:
                self._take(len(key.encode()), stored)
            directory = directory_of(original)
            users[directory] -= 1
            if directory and not users[directory]:
                self._free(left.pop(directory, ()))
        for group in left.values():
            self._free(group)
        for file_system in self._file_systems.values():
            file_system.space.finish_key()
            file_system.inodes.finish_key()

    def describe_shortage(self) -> str:
        """Returns what the file systems lack now, or "" if the move fits. It blocks. Raises OSError."""
        if not self._has_copies:
            return ""
        shortages = []
        for file_system in self._file_systems.values():
            lacking_bytes, lacking_inodes = self._find_shortfalls(file_system)
            if lacking_bytes:
                shortages.append(f"{format_size(lacking_bytes)} more in {file_system.path}")
            if lacking_inodes:
                shortages.append(f"{lacking_inodes:,} more inodes in {file_system.path}")
        return ", and ".join(shortages)

    def _find_file_system(self, path: Path) -> _FileSystem:
        return self._file_systems.setdefault(path.stat().st_dev, _FileSystem(path))

    def _take(self, key_bytes: int, version: Version) -> None:
        index_bytes, file_bytes, files = estimate_copy(key_bytes, version, self._k)
        for file_system in self._file_systems.values():
            drives = len(file_system.drives)
            size = index_bytes * len(file_system.indexes) + file_bytes * drives
            is_small = version.size <= MINIO_BLOCK_BYTES
            # Small versions spread evenly over the drives, but all shards of a large one may meet on these.
            file_system.space.take(size * self._share if is_small else size)
            file_system.inodes.take(files * drives * self._share)
            if is_small:
                file_system.largest_small_copy = max(file_system.largest_small_copy, size)
            else:
                file_system.space.level -= size * (1 - self._share)

    def _free(self, files: Iterable[os.stat_result], *, is_at_start: bool = False) -> None:
        for file in files:
            file_system = self._file_systems.get(file.st_dev)
            has_other_links = file.st_nlink > 1 and not stat.S_ISDIR(file.st_mode)
            if file_system is None or has_other_links:
                continue
            size = file.st_blocks * _STAT_BLOCK_BYTES
            if is_at_start:
                file_system.space.cleared += size
                file_system.inodes.cleared += 1
            else:
                file_system.space.level -= size
                file_system.inodes.level -= 1

    def _find_shortfalls(self, file_system: _FileSystem) -> tuple[int, int]:
        """Returns the bytes and the inodes that are lacking. A file system that reports no limit lacks nothing."""
        usage = os.statvfs(file_system.path)
        lacking_bytes = 0
        if total := usage.f_blocks * usage.f_frsize:
            # A journal gives way to data.
            free = usage.f_bavail * usage.f_frsize + measure_journals(file_system.drives)
            slack = (
                _LOG_BYTES * len(file_system.indexes)
                + KEYS_AT_ONCE * file_system.largest_small_copy
            )
            reserve = self._policy.reserve_of(total)
            lacking_bytes = file_system.space.find_shortfall(free, reserve, slack)
        lacking_inodes = 0
        if usage.f_files and file_system.inodes.peak:
            slack = (_SHARD_DIRECTORIES + KEYS_AT_ONCE) * len(file_system.drives)
            reserve = self._policy.inode_reserve_of(usage.f_files)
            lacking_inodes = file_system.inodes.find_shortfall(usage.f_favail, reserve, slack)
        return lacking_bytes, lacking_inodes


def estimate_copy(key_bytes: int, version: Version, k: int) -> tuple[int, int, int]:
    """Returns the bytes in the index, the bytes in files, and the files that an external version adds to a drive."""
    assert version.external is not None
    if version.size <= INLINE_LIMIT and version.upload_id is None:
        return _REFERENCE_BYTES // 4 + _estimate_row(version.size), 0, 0
    index_bytes = 0
    file_bytes = 0
    files = 0
    for size in version.external.part_sizes or [version.size]:
        shard_bytes = math.ceil(size / k)
        index_bytes += _REFERENCE_BYTES + 2 * key_bytes
        if shard_bytes <= ROW_SHARD_BYTES:
            index_bytes += _estimate_row(shard_bytes)
        else:
            length = _FRAME_BYTES + key_bytes + shard_bytes * _BLOCK_GROWTH
            file_bytes += math.ceil(length / _BLOCK_BYTES) * _BLOCK_BYTES
            files += 1
    return index_bytes, file_bytes, files


def measure_journals(drives: Iterable[Path]) -> int:
    """Returns the bytes that the journals of these drives take. It blocks."""
    size = 0
    for drive in drives:
        with suppress(OSError):
            size += (drive / JOURNAL_FILE).stat().st_blocks * _STAT_BLOCK_BYTES
    return size


def _estimate_row(size: int) -> int:
    """Returns the bytes that SQLite takes for each of many rows with so much data."""
    payload = size + _CELL_BYTES
    local = payload
    if payload > _MOST_LOCAL_BYTES:
        local = _LEAST_LOCAL_BYTES + (payload - _LEAST_LOCAL_BYTES) % _USABLE_BYTES
        if local > _MOST_LOCAL_BYTES:
            local = _LEAST_LOCAL_BYTES
    overflow_pages = math.ceil((payload - local) / _USABLE_BYTES)
    return overflow_pages * PAGE_BYTES + math.ceil(PAGE_BYTES / (_USABLE_BYTES // local))

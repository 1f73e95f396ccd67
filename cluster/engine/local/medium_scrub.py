"""Checks the files of a drive in a directory piece by piece, and reports and repairs their damage."""

from collections.abc import Callable, Mapping, Sequence
from contextlib import closing
from functools import partial
from typing import NamedTuple

import apsw
import attrs

from cluster.base.ids import ClusterId
from cluster.drives.disk_errors import DiskErrorKind
from cluster.drives.drive import ShardCorruptError, ShardMissingError
from cluster.engine.index.rows import ShardRow
from cluster.engine.index.sqlite import INDEX_FILE, PAGE_BYTES
from cluster.engine.local.directory import DriveDirectory
from cluster.engine.local.file_system.file_ops import FileOps
from cluster.engine.local.file_system.file_threads import FileThreads, low_priority
from cluster.engine.local.health import DriveHealth
from cluster.engine.local.index_damage.journal.entries import JOURNAL_FILE
from cluster.engine.local.index_damage.journal.scrub import JournalScrub
from cluster.engine.local.index_damage.tree_scrub import IndexTrees
from cluster.engine.local.scrub.direct_file import PIECE_BYTES, Damage, DirectFile
from cluster.engine.local.scrub.index_files import find_bad_pages, find_log_damage
from cluster.engine.local.scrub.small_files import SMALL_FILES
from cluster.engine.local.scrubber_interface import CheckedPiece, FileCursor
from cluster.engine.local.shards.check import check_shard, make_check_buffer
from cluster.engine.local.shards.extents import locate_file
from cluster.engine.local.shards.files import shard_path
from cluster.engine.local.space.ballast import BALLAST_FILE
from cluster.engine.os_errors import ErrorClass, classify_error

_LOG_FILE = f"{INDEX_FILE}-wal"
_TREES = "trees"  # not a file, but the tables of the index
_ORDER = (*SMALL_FILES, BALLAST_FILE, JOURNAL_FILE, _LOG_FILE, INDEX_FILE, _TREES)


class _Finding(NamedTuple):
    """The result of reading one piece."""

    size: int = 0
    following: int | None = None  # the offset at which the file continues
    damage: Mapping[str, Damage] = {}  # by place
    repair: Callable[[], None] = lambda: None


@attrs.frozen
class LocalMedium:
    """The ScrubMedium of a LocalDrive."""

    _directory: DriveDirectory
    _cluster: ClusterId
    _files: FileOps
    _threads: FileThreads
    _health: DriveHealth
    _trees: IndexTrees
    _journal: JournalScrub

    async def check_piece(self, cursor: FileCursor) -> CheckedPiece:
        """Verifies the next piece of the drive's files other than shards, and reports and repairs its damage."""
        name, offset = cursor
        if name not in _ORDER:  # the scan begins
            name = _ORDER[0]
            offset = 0
        finding = await self._read(partial(self._examine, name, offset))
        for place, damage in finding.damage.items():
            self._health.report_error(DiskErrorKind.of_read(damage), place, damage)
        if finding.damage:
            await self._repair(finding)
        if finding.following is None:
            later = _ORDER[_ORDER.index(name) + 1 :]
            next_file = (later[0], 0) if later else None
            return CheckedPiece(finding.size, 0, len(finding.damage), next_file)
        index_bytes = finding.following - offset if name == INDEX_FILE else 0
        return CheckedPiece(
            finding.size, index_bytes, len(finding.damage), (name, finding.following)
        )

    async def locate(self, rows: Sequence[ShardRow]) -> list[int]:
        """See ScrubMedium."""
        paths = (shard_path(self._directory.root, row.data_id, row.position) for row in rows)
        return await self._read(lambda: [locate_file(path, self._files) for path in paths])

    async def find_suspects(self, rows: Sequence[ShardRow]) -> list[ShardRow]:
        """See ScrubMedium."""
        buffer = make_check_buffer()
        return await self._read(lambda: [row for row in rows if not self._is_intact(row, buffer)])

    def _is_intact(self, row: ShardRow, buffer: memoryview) -> bool:
        """Verifies a whole shard file, without reporting anything. Blocking."""
        try:
            for _ in check_shard(self._directory.root, self._cluster, row, self._files, buffer):
                pass
        except ShardCorruptError, ShardMissingError, OSError:
            return False
        return True

    async def _repair(self, finding: _Finding) -> None:
        """Runs the repair of a finding. If it lacks space or permission, it is left to the next scan."""
        try:
            await self._threads.run(finding.repair, may_take_long=True)
        except (OSError, apsw.Error) as error:
            if not (classify_error(error) is ErrorClass.FULL or isinstance(error, PermissionError)):
                raise

    async def _read[T](self, work: Callable[[], T]) -> T:
        """Runs `work` in a thread with low I/O priority."""
        return await self._threads.run(low_priority()(work), may_take_long=True)

    def _examine(self, name: str, offset: int) -> _Finding:
        """Checks the piece at `offset` of one of the files in _ORDER. Blocking."""
        if name == INDEX_FILE:
            return self._examine_index(offset)
        if name == _TREES:
            return _Finding(following=0 if self._trees.step() else None)
        try:
            if name == JOURNAL_FILE:
                return self._examine_journal()
            if name in SMALL_FILES:
                return self._examine_small_file(name)
            return self._examine_replaceable_file(name, offset)
        except FileNotFoundError, PermissionError:  # neither says anything about the disk
            return _Finding()

    def _examine_journal(self) -> _Finding:
        """Checks the next piece of the journal, and at its end that the index has not lost rows.

        The journal's scrub keeps its own position, so the offset in the finding only says that it continues. Lost rows
        are not a finding, but raise apsw.Error.
        """
        size, damage = self._journal.step()
        if damage is not None:
            return _Finding(damage={JOURNAL_FILE: damage})
        if not size:
            self._directory.check_totals()
        return _Finding(size, 0 if size else None)

    def _examine_small_file(self, name: str) -> _Finding:
        small_files = self._directory.small_files
        if (damage := small_files.check(name)) is None:
            return _Finding()
        return _Finding(damage={name: damage}, repair=partial(small_files.rewrite, name))

    def _examine_replaceable_file(self, name: str, offset: int) -> _Finding:
        """Checks a piece of the log or of the ballast. Either is repaired by replacing it as a whole."""
        directory = self._directory
        with closing(DirectFile(directory.index_root / name, self._files)) as file:
            if (start := file.find_data(offset)) is None:
                return _Finding()
            piece = file.read(start)
            if name == _LOG_FILE:
                damage = find_log_damage(file, piece, directory.frozen_log())
            else:
                damage = next(iter(piece.unreadable.values()), None)
        if damage is None:
            return _Finding(len(piece.data), piece.stop if len(piece.data) == PIECE_BYTES else None)
        repair = directory.replace_log if name == _LOG_FILE else directory.replace_ballast
        return _Finding(len(piece.data), None, {name: damage}, repair)

    def _examine_index(self, offset: int) -> _Finding:
        """Checks the pages of the next piece of the database file, skipping holes."""
        directory = self._directory
        file = directory.index_file
        if (start := file.find_data(offset)) is None:
            return _Finding()
        piece = file.read(start)
        pages = find_bad_pages(file, piece, directory.frozen_index())
        has_more = piece.data and piece.stop % PAGE_BYTES == 0
        return _Finding(
            size=len(piece.data),
            following=piece.stop if has_more else None,
            damage={f"{INDEX_FILE} page {page}": damage for page, damage in pages.items()},
            repair=partial(self._trees.repair, list(pages)),
        )

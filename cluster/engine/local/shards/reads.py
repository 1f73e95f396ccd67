"""Reads the shards of a LocalDrive from index rows or files, and queues unreadable shards for repair."""

from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path

from cluster.base.ids import ClusterId, DataId
from cluster.base.presence import exists
from cluster.drives.disk_errors import DiskErrorKind
from cluster.drives.drive import DriveError, ShardCorruptError, ShardMissingError
from cluster.engine.index.rows import IndexReads, ShardRow
from cluster.engine.local.file_system.file_ops import FileOps
from cluster.engine.local.file_system.file_threads import FileThreads, low_priority
from cluster.engine.local.health import DriveHealth
from cluster.engine.local.medium import can_read, is_medium_error
from cluster.engine.local.shards.check import check_shard
from cluster.engine.local.shards.files import read_blocks, read_footer, shard_path
from cluster.engine.local.shards.page_cache import CachedFileOps
from cluster.engine.local.shards.stage import is_row_shard
from cluster.engine.os_errors import ErrorClass, StorageFailure, classify_error
from cluster.engine.rows.shards import ROW_CORRUPT, ShardRows
from cluster.erasure.shard_format import ShardHeader


class ShardReads:
    """The implementation of the shard reads in the Drive interface."""

    def __init__(
        self,
        root: Path,
        cluster: ClusterId,
        files: FileOps,
        threads: FileThreads,
        rows: ShardRows,
        *,
        bad_shards_allowed: int,
        health: DriveHealth,
    ) -> None:
        self._root = root
        self._cluster = cluster
        self._files = files
        self._threads = threads
        self._rows = rows
        self._bad_shards_allowed = bad_shards_allowed
        self._health = health
        self._bad_shards: set[tuple[DataId, int]] = set()
        self.cached = CachedFileOps()
        self.reads = 0  # counts reads by clients and repairs, including cache hits

    async def read_blocks(
        self,
        header: ShardHeader,
        first: int,
        lengths: Sequence[int],
        into: Sequence[memoryview] | None,
    ) -> Sequence[memoryview]:
        """See Drive. A shard that is small enough is first looked for in the index."""
        self.reads += 1
        if is_row_shard(first, lengths):
            stored = await self._find_row_shard(header)
            if stored is not None:
                _, payload = stored
                if len(payload) != lengths[0]:
                    reason = "the shard's row is not as long as its record says"
                    raise self._report_corrupt(header, reason)
                return [memoryview(payload)]
        return await self._read_cached(
            header, lambda: read_blocks(self._root, header, first, lengths, self._files, into)
        )

    async def read_digests(self, header: ShardHeader, stripes: int) -> bytes:
        """See Drive."""
        if stripes == 1:
            stored = await self._find_row_shard(header)
            if stored is not None:
                row, _ = stored
                if row.digests is not None:
                    return row.digests
        footer = await self._read_cached(
            header, lambda: read_footer(self._root, self._cluster, header, stripes, self._files)
        )
        return footer.digests

    async def stat(self, data_id: DataId, position: int) -> int | None:
        """Returns the payload size of a shard that has a row and is present, or else None. Raises DriveError."""
        row = await self._rows.find(data_id, position)
        if row is None:
            return None
        rowid = row.body
        if rowid is None:
            is_here = await self.has_file(data_id, position)
        else:  # no part of a corrupt one is usable
            is_here = await self._rows.read(lambda index: index.body(rowid)) is not None
        return row.payload_bytes if is_here else None

    async def has_file(self, data_id: DataId, position: int) -> bool:
        """Returns whether a shard has a file that no bad sector hides. Raises DriveError."""
        try:
            return await self._threads.run(
                partial(exists, shard_path(self._root, data_id, position))
            )
        except OSError as error:
            if is_medium_error(error):
                return False
            raise DriveError(str(error)) from error

    def begin_check(self, row: ShardRow) -> Callable[[], Awaitable[int | None]]:
        """Returns a function that verifies the next piece of a shard's file each time it is called.

        The function returns the number of bytes read, or None at the end, and raises the same errors as `read_blocks`.
        """
        pieces = check_shard(self._root, self._cluster, row, self._files)

        def work() -> int | None:
            with low_priority():
                return next(pieces, None)

        return lambda: self._read_file(row, work, may_take_long=True)

    async def _find_row_shard(self, header: ShardHeader) -> tuple[ShardRow, bytes] | None:
        """Returns the row and payload of a shard stored in the index, or None if it is a file or is missing."""

        def work(index: IndexReads) -> tuple[ShardRow, bytes | None] | None:
            row = index.shard(header.data_id, header.position)
            if row is None or row.body is None:
                return None
            data = index.body(row.body)
            # A commit between the two queries may have replaced or collected the shard.
            is_outdated = data is None and index.shard(header.data_id, header.position) != row
            return work(index) if is_outdated else (row, data)

        stored = await self._rows.read(work)
        if stored is None:
            return None
        row, data = stored
        if data is None:
            raise self._report_corrupt(row, ROW_CORRUPT)
        return row, data

    def _report_corrupt(self, header: ShardHeader | ShardRow, reason: str) -> ShardCorruptError:
        """Queues a shard for repair, and returns the error for the caller to raise."""
        self._rows.queue_repair(header, reason)
        return ShardCorruptError(reason)

    def _count_error(self, header: ShardHeader | ShardRow, error: Exception) -> None:
        """Counts a failed or corrupt read of a shard's file among the errors of the disk."""
        path = shard_path(self._root, header.data_id, header.position).relative_to(self._root)
        text = error if isinstance(error, OSError) else str(error).removeprefix(f"{path.name}: ")
        self._health.report_error(DiskErrorKind.of_read(error), str(path), text)

    async def _read_cached[T](self, header: ShardHeader, work: Callable[[], T]) -> T:
        """Like `_read_file`. Wrong bytes are evicted from the page cache, where they would outlast their cause."""
        try:
            return await self._read_file(header, work)
        except ShardCorruptError as error:
            if not isinstance(error.__cause__, OSError):
                path = shard_path(self._root, header.data_id, header.position)
                with suppress(OSError):
                    await self._threads.run(lambda: self._files.evict(path))
            raise

    async def _read_file[T](
        self, header: ShardHeader | ShardRow, work: Callable[[], T], *, may_take_long: bool = False
    ) -> T:
        """Runs `work` in a thread, and queues the shard for repair if its file cannot be read."""
        try:
            return await self._threads.run(work, may_take_long=may_take_long)
        except (ShardMissingError, ShardCorruptError) as error:
            # Without a row, the shard was just collected or is still being written, so it needs no repair.
            # A removal is looked for first, because it may end while the row is read.
            shard = header.data_id, header.position
            if self._rows.is_being_removed(*shard) or not await self._rows.find(*shard):
                raise ShardMissingError(str(error)) from error
            if isinstance(error, ShardCorruptError):
                self._count_error(header, error)
                self._rows.queue_repair(header, str(error))
            # A repair or a late write may have stored the shard since the attempt to open it.
            elif await self.stat(*shard) is None:
                self._rows.queue_repair(header, str(error))
            raise
        except OSError as error:
            if classify_error(error) is ErrorClass.TRANSIENT:
                raise DriveError(str(error)) from error
            self._count_error(header, error)
            self._bad_shards.add((header.data_id, header.position))
            if len(self._bad_shards) >= self._bad_shards_allowed:
                # Errors in several files may be bad sectors, or a disk that has failed as a whole.
                self._bad_shards.clear()
                if not await self._threads.run(lambda: can_read(self._root, self._files)):
                    self._health.fail(StorageFailure(f"reads fail: {error}"))
            raise self._report_corrupt(header, str(error)) from error

"""Writes one shard to a LocalDrive, either into its index or into a file."""

import threading
from collections.abc import Callable, Collection, Sequence
from pathlib import Path

import trio

from cluster.base.ids import ClusterId
from cluster.base.path_sizes import ROW_SHARD_BYTES, SMALL_SHARD_BYTES
from cluster.drives.drive import FULL, STAGING, Blob, DriveError, DriveFullError, DriveState
from cluster.engine.index.rows import ShardRow
from cluster.engine.local.file_system.file_ops import FileOps
from cluster.engine.local.file_system.file_threads import FileThreads
from cluster.engine.local.health import DriveHealth
from cluster.engine.local.shards.files import ShardWriter, shard_path
from cluster.engine.local.shards.group_sync import GroupSync
from cluster.engine.rows.shards import ShardKey, ShardRows
from cluster.erasure.shard_format import ShardHeader


def is_row_shard(first: int, lengths: Sequence[int]) -> bool:
    """Returns whether a read covers a single first block that is small enough to be stored in the index."""
    return first == 0 and len(lengths) == 1 and lengths[0] <= SMALL_SHARD_BYTES


class LocalStage:
    """The Stage implementation of a LocalDrive.

    A small shard is buffered until `close` and stored in the index. A larger one is written to a file.
    """

    def __init__(
        self,
        root: Path,
        cluster: ClusterId,
        header: ShardHeader,
        *,
        health: DriveHealth,
        rows: ShardRows,
        threads: FileThreads,
        files: FileOps,
        syncs: GroupSync,
        discard_later: Callable[[Callable[[], None]], None],
        writing: set[ShardKey],
        row_bytes: int,
        states: Collection[DriveState] = STAGING,
        awaits_record: bool = False,
        reserve_log: Callable[[int], bool] | None = None,
    ) -> None:
        """Registers the shard in `writing`, where it stays until it is stored or its row and file are removed.

        `discard_later` must arrange for its argument, which removes an aborted file, to run in a worker thread.
        `awaits_record` says that this drive will soon commit the shard's record, so the row of a file can wait for
        that. `reserve_log` is asked before a shard goes into the index (see FreeSpace).
        """
        self._root = root
        self._cluster = cluster
        self._header = header
        self._health = health
        self._rows = rows
        self._threads = threads
        self._files = files
        # The drive states in which this stage may continue. Once admitted, a shard may use half of the reserve.
        self._states = {*states, DriveState.READONLY}
        self._discard_later = discard_later
        self._awaits_record = awaits_record
        self._reserve_log = reserve_log
        self._syncs = syncs
        self._buffered: list[bytes] = []
        self._bytes = 0
        self._row_bytes = row_bytes
        self._writer: ShardWriter | None = None
        self._has_file = False  # true as soon as file I/O is requested
        self._is_over = False
        # An abandoned thread may still be writing when the file is to be removed.
        self._lock = threading.Lock()
        self._writing = writing
        writing.add((header.data_id, header.position))

    async def write(self, blocks: Sequence[Blob]) -> None:
        """See Stage."""
        for_file = self._buffer(blocks, is_last=False)
        if for_file:
            await self._run_file_work(lambda: self._open_writer().write(for_file))

    def _buffer(self, blocks: Sequence[Blob], *, is_last: bool) -> Sequence[Blob]:
        """Buffers blocks while the shard is small, and returns those that must be written to the file now."""
        if self._has_file:
            return blocks
        self._bytes += sum(map(len, blocks))
        # The first block of a long shard is written at once, so that its PUT learns of a bad drive in time.
        if self._bytes <= self._row_bytes and (is_last or self._bytes < self._header.block):
            self._buffered += [bytes(block) for block in blocks]
            return ()
        blocks = [*self._buffered, *blocks]
        self._buffered = []
        return blocks

    def _open_writer(self) -> ShardWriter:
        """Returns the writer of the shard's file, which the first call creates. It runs in a worker thread."""
        if self._writer is None:
            self._writer = ShardWriter(
                self._root,
                self._cluster,
                self._header,
                self._files,
                is_slow=self._syncs.is_slow,
                in_group=self._syncs.is_wanted,
            )
            self._writer.begin()
        return self._writer

    async def _run_file_work(self, work: Callable[[], None]) -> None:
        """Runs `work` in a thread. An error or a cancellation aborts the stage. Raises DriveError."""
        if self._is_over or self._health.state not in self._states:
            kind = DriveFullError if self._health.state in FULL else DriveError
            raise kind(self._health.reason or "the stage was aborted")
        self._has_file = True

        def locked() -> None:
            with self._lock:
                if not self._is_over:
                    work()

        try:
            await self._threads.run(locked)
        except OSError as error:
            self.abort()
            raise self._health.handle_write_error(error) from error
        except trio.Cancelled, DriveError:
            self.abort()
            raise
        if self._is_over:
            raise DriveError("the stage was aborted")

    async def _sync_in_group(self, writer: ShardWriter) -> None:
        """Waits until the file is durable with its group. Raises DriveError, also after an abort."""
        try:
            await self._syncs.sync(self, writer.directory)
        except trio.Cancelled, DriveError:
            self.abort()
            raise
        self._require_writer()

    def write_back(self, *, wait: bool) -> None:
        """See UnsyncedFile."""
        with self._lock:
            self._require_writer().write_back(wait=wait)

    def sync(self) -> float:
        """See UnsyncedFile."""
        with self._lock:
            return self._require_writer().sync()

    def _require_writer(self) -> ShardWriter:
        if self._is_over or self._writer is None:
            raise DriveError("the stage was aborted")
        return self._writer

    def abort(self) -> None:
        """See Stage."""
        if not self._is_over:
            self._is_over = True
            self._remove_file()

    def _remove_file(self) -> None:
        """Has the file removed in the background, if there may be one, and then releases the shard."""
        if self._has_file:
            self._discard_later(self._discard)
        else:
            self._release()

    def _discard(self) -> None:
        """Removes the file once no thread is writing to it, and releases the shard. It runs in a worker thread."""
        with self._lock:
            if self._writer is not None:
                self._writer.discard()
        self._release()

    def _discard_former_file(self) -> None:
        """Removes the file that a repaired shard has if it was first written under a lower `row_shard_limit`."""
        self._files.unlink(shard_path(self._root, self._header.data_id, self._header.position))
        self._release()

    def _release(self) -> None:
        """Allows another stage to write this shard. It may be called from any thread."""
        self._writing.discard((self._header.data_id, self._header.position))

    async def close(self, digests: bytes, last: Sequence[Blob] = ()) -> None:
        """See Stage. Outside a group, a shard of one piece is written and synced in a single thread call."""
        header = self._header
        for_file = self._buffer(last, is_last=True)
        if not self._has_file and not for_file:
            # The whole shard is buffered, and goes into the index.
            body = b"".join(self._buffered)
            if self._reserve_log is not None and not self._reserve_log(len(body)):
                self.abort()
                raise DriveFullError("the object does not fit")
            row = ShardRow(
                data_id=header.data_id,
                position=header.position,
                owner=header.owner,
                payload_bytes=len(body),
                digests=digests,
            )
            await self._commit(row, body)
            return
        await self._run_file_work(lambda: self._open_writer().finish(digests, for_file))
        assert self._writer is not None
        if self._writer.needs_group:
            await self._sync_in_group(self._writer)
        else:
            self._syncs.note_sync(self._writer.sync_seconds)
        row = ShardRow(
            data_id=header.data_id,
            position=header.position,
            owner=header.owner,
            payload_bytes=self._writer.payload_bytes,
        )
        if not self._awaits_record and not self._writer.has_replaced:
            await self._commit(row, None)
            return
        # The file is durable, so its row can join the next commit, which is usually that of the record.
        # A cancellation does not withdraw a replacement, because the earlier file is gone.
        self._is_over = True
        self._rows.add_deferred(row)
        self._release()
        if not self._awaits_record:
            await self._rows.commit_deferred()

    async def _commit(self, row: ShardRow, body: bytes | None) -> None:
        """Durably adds the shard's row, with `body` as the data of a small shard, and ends the stage."""
        try:
            await self._rows.add(row, body, self._remove_file)
            if body is not None and len(body) > ROW_SHARD_BYTES:
                self._discard_later(self._discard_former_file)
            else:
                self._release()
        finally:
            self._is_over = True  # from now on the file is removed only after its row

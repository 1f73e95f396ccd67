"""Writes one shard to a drive in PostgreSQL."""

import threading
from collections.abc import Collection, Sequence
from contextlib import suppress
from functools import partial

import trio

from cluster.drives.drive import FULL, Blob, DriveError, DriveFullError, DriveState
from cluster.engine.index.group_commit import GroupCommit
from cluster.engine.index.rows import ShardRow
from cluster.engine.local.file_system.file_threads import FileThreads
from cluster.engine.local.health import DriveHealth
from cluster.engine.rows.shards import ShardKey, ShardRows
from cluster.erasure.shard_format import ShardHeader
from ext.postgres.blocks import BLOCK_ROW_BYTES, DIGESTS_ROW, write_block_rows
from ext.postgres.connections import SessionPool


class PostgresStage:
    """The Stage of a PostgresDrive. The blocks become durable with the commit of the shard's row.

    The shard stays in `writing`, which keeps its blocks from being swept, until that commit or an abort.
    """

    def __init__(
        self,
        header: ShardHeader,
        pool: SessionPool,
        *,
        health: DriveHealth,
        rows: ShardRows,
        commits: GroupCommit,
        threads: FileThreads,
        writing: set[ShardKey],
        states: Collection[DriveState],
        for_repair: bool,
    ) -> None:
        self._header = header
        self._pool = pool
        self._shard = (header.data_id, header.position)
        self._health = health
        self._rows = rows
        self._commits = commits
        self._threads = threads
        self._states = {*states, DriveState.READONLY}
        self._for_repair = for_repair
        self._partial_row: list[Blob] = []
        self._bytes = 0
        self._is_over = False
        self._is_aborted = False
        self._sending = threading.Lock()  # an abandoned thread may hold it after an abort
        self._writing = writing
        self._held = [self._shard]
        writing.add(self._shard)

    async def write(self, blocks: Sequence[Blob]) -> None:
        """See Stage."""
        if rows := self._cut(blocks):
            await self._send(rows)

    def _cut(self, blocks: Sequence[Blob]) -> dict[int, bytes]:
        """Returns the rows that these blocks complete. All is copied, because a thread may outlive a cancelled call."""
        rows = {}
        pieces = self._partial_row
        for block in blocks:
            left = memoryview(block)
            while left:
                number, filled = divmod(self._bytes, BLOCK_ROW_BYTES)
                piece = left[: BLOCK_ROW_BYTES - filled]
                left = left[BLOCK_ROW_BYTES - filled :]
                pieces.append(piece)
                self._bytes += len(piece)
                if filled + len(piece) == BLOCK_ROW_BYTES:
                    rows[number] = b"".join(pieces)
                    pieces = []
        self._partial_row = [b"".join(pieces)] if pieces else []
        return rows

    async def _send(self, rows: dict[int, bytes]) -> None:
        """Writes rows in a thread. An error or a cancellation aborts the stage. Raises DriveError."""
        try:
            if self._is_over or self._health.state not in self._states:
                kind = DriveFullError if self._health.state in FULL else DriveError
                raise kind(self._health.reason or "the stage was aborted")
            await self._threads.run(partial(self._send_unless_aborted, rows))
        except OSError as error:
            self.abort()
            raise self._health.handle_write_error(error) from error
        except trio.Cancelled, DriveError:
            self.abort()
            raise
        if self._is_aborted:
            raise DriveError("the stage was aborted")

    def _send_unless_aborted(self, rows: dict[int, bytes]) -> None:
        try:
            with self._sending:
                if not self._is_aborted:
                    write_block_rows(self._pool, self._shard, rows)
        finally:
            if self._is_aborted:
                self._release()

    async def close(self, digests: bytes, last: Sequence[Blob] = ()) -> None:
        """See Stage."""
        rows = self._cut(last)
        if self._partial_row:
            rows[self._bytes // BLOCK_ROW_BYTES] = b"".join(self._partial_row)
        await self._send(rows | {DIGESTS_ROW: bytes(digests)})
        self._is_over = True
        header = self._header
        commits = self._commits
        row = ShardRow(
            data_id=header.data_id,
            position=header.position,
            owner=header.owner,
            payload_bytes=self._bytes,
        )
        if not self._for_repair:
            await self._rows.add(row, None, self._release)
            self._release()
            return
        # A cancellation must not withdraw the row, or the shard that the repair has overwritten would be lost.
        self._rows.restore(row, "")
        commits.when_durable(commits.seq, lambda _: self._release())
        if not await commits.committed(commits.seq):
            raise DriveError(commits.failed)

    def abort(self) -> None:
        """See Stage."""
        if not self._is_over:
            self._is_over = True
            self._is_aborted = True
            if not self._sending.locked():
                self._release()

    def _release(self) -> None:
        """Takes the shard out of `writing`, at most once. It may be called from any thread."""
        with suppress(IndexError):
            self._writing.discard(self._held.pop())

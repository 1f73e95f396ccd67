"""A drive whose index and shards are tables in a PostgreSQL schema."""

from collections.abc import Callable, Collection, Iterator, Sequence
from functools import partial
from itertools import accumulate, pairwise

import trio

from cluster.base.errors import ConfigError
from cluster.base.ids import SYSTEM_BUCKET, DataId, RowKey
from cluster.drives.drive import FULL, DriveError, DriveState, ShardCorruptError, Stage
from cluster.drives.throttle import Priority
from cluster.engine.index.rows import ShardRow
from cluster.engine.local.file_system.file_threads import FileThreads
from cluster.engine.local.kinds.indexed_drive import IndexedDrive
from cluster.engine.local.kinds.periodic import Follower, Job
from cluster.engine.local.kinds.storage import DriveOpening
from cluster.engine.local.scrubber_interface import ShardCheck
from cluster.engine.os_errors import ErrorClass, classify_error
from cluster.engine.rows.shards import ShardKey
from cluster.erasure.shard_format import ShardHeader
from ext.postgres import blocks
from ext.postgres.stage import PostgresStage
from ext.postgres.storage import PostgresStorage

_SWEPT_SHARDS = 64  # in one step


class PostgresDrive(IndexedDrive):
    """The Drive implementation for a schema. Use `PostgresKind.open_drive` to create an instance."""

    def __init__(
        self, opening: DriveOpening, storage: PostgresStorage, threads: FileThreads
    ) -> None:
        super().__init__(storage, opening, threads)
        self._database = storage
        self.instance = storage.instance
        self._pool = storage.pool
        self._shard_reads = 0
        # Once the session is lost, another node may write. A write to a system register invalidates all cached records.
        self.health.when_out(lambda _: opening.settings.on_write(RowKey(SYSTEM_BUCKET)))

    def _list_followers(self) -> list[Follower]:
        return [Follower(self._settings.guard_seconds, self.measure)]

    def _list_jobs(self) -> list[tuple[float, Job]]:
        settings = self._settings
        return [
            (settings.free_seconds, self.check_location),
            (settings.collect_seconds, self.sweep),
        ]

    async def check_location(self) -> None:
        """See IndexedDrive. An idle node learns only from this that it has lost its connection, and so its lock."""
        try:
            await self._threads.run(self._database.check_session)
        except OSError as error:
            reason = f"the session with {self.root} has failed: {error}; reopening the drive"
            self.health.take_out(DriveState.MISSING, reason)
        except ConfigError as error:
            self.health.take_out(DriveState.WRONG, f"{self.root} cannot be used: {error}")

    async def measure(self) -> None:
        """Lets a full drive accept shards again. PostgreSQL reports no free space, so only a failed write shows it."""
        await trio.lowlevel.checkpoint()
        self._space.update(0, 0, 0)
        state = self._space.decide_state(self.state)
        if state is not self.state or state in FULL:
            self.health.set_fullness(state)

    # -- writing and deleting shards

    def _make_stage(
        self, header: ShardHeader, states: Collection[DriveState], *, for_repair: bool
    ) -> Stage:
        return PostgresStage(
            header,
            self._pool,
            health=self.health,
            rows=self._rows,
            commits=self._commits,
            threads=self._threads,
            writing=self._writing,
            states=states,
            for_repair=for_repair,
        )

    async def _unlink(self, shards: Sequence[ShardKey]) -> None:
        """Does nothing, because the deletion of a shard's row leaves its blocks to `sweep`."""

    async def sweep(self) -> None:
        """Deletes the blocks that belong to no shard of the index and to no stage. Raises DriveError or OSError."""
        while True:
            begun = trio.current_time()
            limit = _SWEPT_SHARDS + len(self._writing)
            loose = await self._threads.run(partial(blocks.list_loose_shards, self._pool, limit))
            shards = [shard for shard in loose if shard not in self._writing]
            if not shards:
                return
            self._writing.update(shards)
            try:
                await self._threads.run(partial(self._database.clean_up, blocks.plan_sweep(shards)))
            finally:
                self._writing.difference_update(shards)
            await self._throttle.pause(Priority.CLEANUP, begun)

    async def _finish_file_work(self) -> bool:
        with trio.move_on_after(2) as scope:
            await self._threads.wait_idle()
        return not scope.cancelled_caught and not self._commits.failed

    # -- reading shards

    def _count_reads(self) -> int:
        return self._shard_reads

    async def read_blocks(
        self,
        header: ShardHeader,
        first: int,
        lengths: Sequence[int],
        into: Sequence[memoryview] | None = None,
    ) -> Sequence[memoryview]:
        """See Drive."""
        self._shard_reads += 1
        self.garbage.reads.note(header.data_id)
        shard = (header.data_id, header.position)
        start = first * header.block
        read = partial(blocks.read_shard_range, self._pool, shard, start, start + sum(lengths))
        data = await self._read(header, read)
        return [data[begin:end] for begin, end in pairwise(accumulate(lengths, initial=0))]

    async def read_digests(self, header: ShardHeader, stripes: int) -> bytes:
        """See Drive."""
        shard = header.data_id, header.position
        return await self._read(header, partial(blocks.read_shard_digests, self._pool, shard))

    def find_local(self, header: ShardHeader) -> None:
        """See Drive."""

    async def stat_shard(self, data_id: DataId, position: int) -> int | None:
        """See Drive."""
        self.garbage.downloads.note(data_id)
        self._check_answering()
        try:
            read = partial(blocks.read_shard_size, self._pool, (data_id, position))
            return await self._threads.run(read)
        except OSError as error:
            raise DriveError(str(error)) from error

    def begin_check(self, row: ShardRow) -> ShardCheck:
        """See IndexedDrive."""
        shard = (row.data_id, row.position)
        step = blocks.BLOCK_ROW_BYTES

        def verify() -> Iterator[int]:
            for start in range(0, row.payload_bytes, step):
                stop = min(start + step, row.payload_bytes)
                yield len(blocks.read_shard_range(self._pool, shard, start, stop))
            yield len(blocks.read_shard_digests(self._pool, shard))

        return partial(self._read, row, partial(next, verify(), None))

    async def _read[T](self, shard: ShardHeader | ShardRow, read: Callable[[], T]) -> T:
        """Runs `read` in a thread, and queues the shard for repair if it is damaged."""
        self._check_answering()
        try:
            return await self._threads.run(read)
        except (ShardCorruptError, blocks.BlocksLostError) as error:
            self._rows.queue_repair(shard, str(error))
            raise
        except OSError as error:
            if classify_error(error) is not ErrorClass.BROKEN:
                raise DriveError(str(error)) from error
            self._rows.queue_repair(shard, str(error))
            raise ShardCorruptError(str(error)) from error

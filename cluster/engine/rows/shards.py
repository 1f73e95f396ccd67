"""The index rows that track a drive's shards as present, queued for repair, or garbage.

A small shard is stored once its row is durable. A file is durable by itself, and its row may follow (ADR 34).
"""

import sys
from collections.abc import Awaitable, Callable, Collection, Sequence
from functools import partial
from itertools import groupby
from operator import itemgetter

import trio
from msgspec.structs import replace

from cluster.base.ids import DataId, RowKey
from cluster.base.meters import CounterMeter
from cluster.drives.drive import SHARD_MISSING, Backlog, DriveError
from cluster.engine.index.group_commit import GroupCommit, KnownEmpty
from cluster.engine.index.group_read import GroupRead
from cluster.engine.index.rows import NOT_STAGED, IndexReads, ShardRow
from cluster.engine.rows.partition_cleanup import PartitionCleanup
from cluster.engine.rows.queues.repair_queue import measure_backlog
from cluster.engine.rows.registers import Registers
from cluster.erasure.shard_format import ShardHeader

type ShardKey = tuple[DataId, int]  # data id and position
type _DueGarbage = tuple[DataId, int, list[ShardRow]]  # data id, due time, shards
BEING_WRITTEN = "the shard is still being written, or removed again"
ROW_CORRUPT = "the shard's row fails its checksum"
_GARBAGE_PAGE = 256  # bodies
_GARBAGE_SAMPLE = 128

_WRITTEN = CounterMeter(
    "shard_written_bytes_total", "Bytes of shards that the node's drives have stored."
)
_COLLECTED = CounterMeter(
    "shard_collected_bytes_total", "Bytes of shards that garbage collection has deleted."
)
_DAMAGED = CounterMeter(
    "shard_read_failures_total",
    "Reads of a shard that found it corrupt or missing, and queued it for repair.",
)


class ShardRows:
    """Reads and modifies shard rows. They are committed in the same batches as the registers."""

    def __init__(
        self,
        registers: Registers,
        commits: GroupCommit,
        reads: GroupRead,
    ) -> None:
        self._registers = registers
        self._commits = commits
        self._reads = reads
        self._no_garbage = KnownEmpty(commits)
        self._no_earlier_garbage = KnownEmpty(commits)  # that is due before `_first_due_ms`
        self._first_due_ms = 0
        self._removing: set[ShardKey] = set()
        self.on_damage: Callable[[str], None] = lambda _: None  # gets why a shard was unreadable
        self.cleanup = PartitionCleanup(registers, commits, reads)
        self._deferred_seq = 0  # the last batch with a deferred row

    @property
    def is_recoding(self) -> bool:
        """Whether the drive has not failed, and its layout is in the middle of a change of the erasure code."""
        layout = self._registers.holdings.layout
        return not self._commits.failed and layout is not None and layout.code_change is not None

    async def read[T](self, work: Callable[[IndexReads], T]) -> T:
        """Runs a read on the index. Raises DriveError."""
        return await self._reads.run(work)

    async def scan[T](self, work: Callable[[IndexReads], T]) -> T:
        """Runs a read of many rows, for which no lookup has to wait. Raises DriveError."""
        return await self._reads.run_scan(work)

    async def find(self, data_id: DataId, position: int) -> ShardRow | None:
        """Returns the row of a durable shard, or None. Raises DriveError."""
        await self.commit_deferred()
        return await self.read(lambda index: index.shard(data_id, position))

    async def add(
        self, row: ShardRow, body: bytes | None, on_withdrawn: Callable[[], None] = lambda: None
    ) -> None:
        """Durably adds the row of a new shard. `body` is the data of a small shard. Raises DriveError.

        On cancellation the row is withdrawn, and `on_withdrawn` is called once the withdrawal is durable. The file must
        not be removed earlier, or a crash could leave a row for a shard that is neither present nor queued for repair.
        """
        commits = self._commits
        if commits.failed:
            raise DriveError(commits.failed)
        if body is not None:
            rowid = self._registers.rows.bodies.new_rowid()
            commits.batch.bodies[rowid] = body
            row = replace(row, body=rowid)
        seq = commits.seq
        self.restore(row, "")
        _WRITTEN.add(row.payload_bytes)
        try:
            is_durable = await commits.committed(seq)
        except trio.Cancelled:
            self.withdraw(row, NOT_STAGED)
            commits.when_durable(commits.seq, lambda ok: on_withdrawn() if ok else None)
            raise
        if not is_durable:
            raise DriveError(commits.failed)

    def add_deferred(self, row: ShardRow) -> None:
        """Adds the row of a durable file to the next commit, usually that of the shard's record. Raises DriveError.

        If a crash loses the row, the reconciler restores it from the file.
        """
        if self._commits.failed:
            raise DriveError(self._commits.failed)
        self._put(row, "")
        _WRITTEN.add(row.payload_bytes)
        self._deferred_seq = self._commits.seq
        self._commits.defer()

    async def commit_deferred(self) -> None:
        """Waits until reads of the index see all shards that were reported as durable."""
        if self._deferred_seq > self._commits.durable:
            await self._commits.committed(self._deferred_seq)

    def restore(self, row: ShardRow, corruption: str) -> None:
        """Adds a shard's row to the open batch, and queues the shard for repair if `corruption` is not empty."""
        self._put(row, corruption)
        self._commits.schedule()

    def _put(self, row: ShardRow, corruption: str) -> None:
        """Does the work of `restore`, without scheduling a commit."""
        batch = self._commits.batch
        batch.shards.append(row)
        self._registers.rows.unreferenced.note_stored(row.data_id)
        batch.repair_entries[row.data_id, row.position] = (
            (row.owner, corruption) if corruption else None
        )

    def withdraw(self, row: ShardRow, reason: str) -> None:
        """Deletes a shard's row in the open batch, and queues the shard for repair."""
        batch = self._commits.batch
        batch.drop_shards.append((row.data_id, row.position))
        batch.repair_entries[row.data_id, row.position] = (row.owner, reason)
        if row.body is not None:
            batch.drop_bodies.add(row.body)
        self._commits.schedule()

    def is_being_removed(self, data_id: DataId, position: int) -> bool:
        """Returns whether the garbage collector may have removed the file of a shard that still has its row."""
        return (data_id, position) in self._removing

    def queue_repair(self, header: ShardHeader | ShardRow, reason: str) -> None:
        """Queues a shard for repair in the open batch.

        A shard that is being garbage collected is ignored, because its file is expected to disappear before its row.
        SHARD_MISSING is no damage, because the shard may only be late. The read itself reports a file that is lost.
        """
        shard = header.data_id, header.position
        if self._commits.failed or shard in self._removing:
            return
        if reason == SHARD_MISSING:
            self.add_lacking(header.data_id, header.owner, header.position)
        else:
            _DAMAGED.add()
            if reason == ROW_CORRUPT:
                self._registers.rows.on_corrupt()
            self.on_damage(reason)
            self._commits.batch.repair_entries[shard] = (header.owner, reason)
            self._commits.schedule()

    def add_lacking(self, data_id: DataId, owner: RowKey, position: int) -> None:
        """Queues a shard for repair, unless it is present when the batch is committed."""
        self._commits.batch.repair_if_absent[data_id, position] = owner
        self._commits.schedule()

    async def count_missing_shards(self, without: Collection[DataId]) -> tuple[int, Backlog]:
        """Returns the length of the repair queue, and the age of that queue and of the hints for other drives.

        The bodies in `without` are not counted. Hints on system registers are ignored too, because these registers have
        no shards, and the hints of a former system set are never requested. Raises DriveError.
        """
        await self.commit_deferred()
        measure = partial(measure_backlog, holdings=self._registers.holdings, without=without)
        return await self.read(lambda index: (index.count_missing_shards(without), measure(index)))

    async def collect(
        self,
        limit: int,
        unlink: Callable[[Sequence[ShardKey]], Awaitable[None]],
        *,
        early_ms: int = 0,
        set_aside: Callable[[Sequence[ShardKey]], Awaitable[None]] | None = None,
    ) -> float | None:
        """Removes up to `limit` garbage bodies that are due within `early_ms`, and some other data that is not needed.

        That is the rows of deleted buckets, and the rows and shards of partitions that have left the drive.

        `unlink` is called to remove the shard files before their rows are deleted. Errors from it propagate.
        Before that, `set_aside` gets the corrupt files of partitions that have left, which may be the only originals.

        Returns:
            The number of seconds by which garbage collection is behind, or None if nothing more is due.

        Raises:
            DriveError: The index could not be read or written.
        """

        async def remove_strays(shards: Sequence[ShardRow]) -> None:
            """Removes shards that no longer belong on the drive, after setting aside their corrupt files."""
            if set_aside is not None:
                files = {shard.data_id: shard.position for shard in shards if shard.body is None}
                corrupt = await self.read(lambda index: index.lacking(list(files)))
                if corrupt:
                    await set_aside([(data_id, files[data_id]) for data_id in corrupt])
            await self._remove(shards, unlink)

        is_more = await self._registers.sweep()
        is_more |= await self.cleanup.step(remove_strays)
        if self._registers.is_gc_paused:
            return 0.0 if is_more else None
        until_ms = self._registers.clock.now_ms() + early_ms
        garbage = await self._find_garbage(until_ms, limit) if self.may_be_due(early_ms) else []
        if garbage:
            shards = [shard for _, _, shards_of_body in garbage for shard in shards_of_body]
            await self._remove(shards, unlink, bodies=[data_id for data_id, _, _ in garbage])
        if len(garbage) == limit:  # more is due, at least since the last of these was
            _, last_due_ms, _ = garbage[-1]
            return (until_ms - last_due_ms) / 1000
        return 0.0 if is_more else None

    @property
    def may_have_garbage(self) -> bool:
        """Whether there may be garbage that the drive is allowed to remove."""
        is_empty = self._no_garbage.is_known and not self._commits.batch.garbage
        return not (is_empty or self._registers.is_gc_paused)

    def may_be_due(self, within_ms: int) -> bool:
        """Returns whether garbage that the drive is allowed to remove may become due within this time."""
        if self._no_garbage.is_known or self._registers.is_gc_paused:
            return False
        if not self._no_earlier_garbage.is_known:
            return True
        return self._first_due_ms <= self._registers.clock.now_ms() + within_ms

    @property
    def is_searching(self) -> bool:
        """Whether a search for unreferenced shards or undecided rows has steps left."""
        return self._registers.rows.unreferenced.has_work or self._registers.is_searching

    async def list_garbage(self, due_within_ms: int, after_ms: int) -> dict[int, list[DataId]]:
        """Returns a page of the garbage bodies that are due after `after_ms`, by their due time. Raises DriveError.

        The parts of an object have the same due time, and are never split between pages.
        """
        commits = self._commits
        # The index must show all garbage that has been marked so far.
        await commits.committed(commits.seq if commits.batch.garbage else commits.last_with_work)
        until = self._registers.clock.now_ms() + due_within_ms

        def read_page(index: IndexReads) -> dict[int, list[DataId]]:
            garbage = index.due_garbage(until, _GARBAGE_PAGE, after_ms)
            if len(garbage) == _GARBAGE_PAGE:
                # The page is extended to all bodies that share its last due time.
                _, last_due_ms = garbage[-1]
                garbage = index.due_garbage(last_due_ms, sys.maxsize, after_ms)
            return {
                due: [body for body, _ in group] for due, group in groupby(garbage, itemgetter(1))
            }

        return await self.scan(read_page)

    async def remove_garbage(
        self, bodies: Sequence[DataId], unlink: Callable[[Sequence[ShardKey]], Awaitable[None]]
    ) -> None:
        """Removes bodies that `list_garbage` has returned. It raises as `collect`, which must not run meanwhile."""
        shards = await self.read(
            lambda index: [row for body in bodies for row in index.shards_of(body)]
        )
        if not self._registers.is_gc_paused:
            await self._remove(shards, unlink, bodies)

    async def estimate_garbage(self) -> int:
        """Returns the bytes of the shards to which no record refers any more, or yet. Raises DriveError.

        The size of those in their grace period is extrapolated from the oldest.
        """

        def estimate(index: IndexReads) -> int:
            sample = index.due_garbage(sys.maxsize, _GARBAGE_SAMPLE)
            size = sum(row.payload_bytes for body, _ in sample for row in index.shards_of(body))
            return size * index.count("garbage") // max(1, len(sample))

        unreferenced = await self._registers.reference_checks.count_unreferenced_bytes()
        return unreferenced + (0 if self._no_garbage.is_known else await self.scan(estimate))

    async def search_unreferenced(self) -> None:
        """Takes a step of the search for shards to which no row refers. Raises DriveError."""
        await self._registers.rows.unreferenced.step()

    async def _find_garbage(self, until_ms: int, limit: int) -> list[_DueGarbage]:
        """Returns up to `limit` garbage bodies that are due by `until_ms`, and notes when the first of all is due."""

        def find(index: IndexReads) -> tuple[list[_DueGarbage], list[int]]:
            due = [
                (data_id, due_ms, index.shards_of(data_id))
                for data_id, due_ms in index.due_garbage(until_ms, limit)
            ]
            return due, [due_ms for _, due_ms in index.due_garbage(sys.maxsize, 1)]

        end_read = self._no_garbage.begin_read()
        end_first_read = self._no_earlier_garbage.begin_read()
        garbage, first_due = await self.scan(find)
        self._first_due_ms = min(first_due, default=0)
        end_read(not first_due)
        end_first_read(bool(first_due))
        return garbage

    async def _remove(
        self,
        shards: Sequence[ShardRow],
        unlink: Callable[[Sequence[ShardKey]], Awaitable[None]],
        bodies: Sequence[DataId] = (),
    ) -> None:
        """Durably removes shards, and the garbage entries, repairs and reference checks of `bodies`. Raises DriveError.

        `unlink` removes the files before the rows are deleted, so that a crash leaves no file without a row. In
        between, a read that misses such a file does not queue it for repair.
        """
        removing = {(shard.data_id, shard.position) for shard in shards}
        self._removing |= removing
        try:
            await unlink(
                [(shard.data_id, shard.position) for shard in shards if shard.body is None]
            )
        except BaseException:
            self._removing -= removing
            raise
        batch = self._commits.batch
        batch.drop_garbage += bodies
        for shard in shards:
            _COLLECTED.add(shard.payload_bytes)
            batch.drop_shards.append((shard.data_id, shard.position))
            batch.repair_entries[shard.data_id, shard.position] = None
            if shard.body is not None:
                batch.drop_bodies.add(shard.body)
        seq = self._commits.seq
        self._commits.schedule()
        self._commits.when_durable(seq, lambda _: self._removing.difference_update(removing))
        if not await self._commits.committed(seq):
            raise DriveError(self._commits.failed)

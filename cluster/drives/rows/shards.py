"""The rows of a drive's shards: present, missing (heal debt) and garbage. A shard counts once its row is durable."""

import sys
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from typing import TypeAlias, TypeVar

import trio
from msgspec.structs import replace

from cluster.base.ids import DataId, RowKey
from cluster.drives.drive import DriveError
from cluster.drives.index.group_commit import GroupCommit, KnownEmpty
from cluster.drives.index.group_read import GroupRead
from cluster.drives.index.rows import IndexReads, ShardRow
from cluster.drives.rows.registers import Registers
from cluster.erasure.shard_format import ShardHeader
from cluster.register.keys import AFTER_SYSTEM

_T = TypeVar("_T")
ShardKey: TypeAlias = tuple[DataId, int]  # data id and position
_DueGarbage: TypeAlias = tuple[
    DataId, int, list[ShardRow]
]  # a body, since when it is due, its shards
BEING_WRITTEN = "the shard is still being written, or removed again"


class ShardRows:
    """Reads and changes the rows of shards, over the same commits and reads as the registers."""

    def __init__(
        self,
        registers: Registers,
        commits: GroupCommit,
        reads: GroupRead,
    ) -> None:
        self._registers, self._commits, self._reads = registers, commits, reads
        self._no_garbage = KnownEmpty(commits)
        self._removing: set[ShardKey] = set()

    async def read(self, work: Callable[[IndexReads], _T]) -> _T:
        """Run a read on the index. Raises DriveError."""
        return await self._reads.run(work)

    async def find(self, data_id: DataId, position: int) -> ShardRow | None:
        """The row of a durable shard. Raises DriveError."""
        return await self.read(lambda index: index.shard(data_id, position))

    async def add(
        self, row: ShardRow, body: bytes | None, on_withdrawn: Callable[[], None] = lambda: None
    ) -> None:
        """Add the row of a new shard; durable when this returns. Raises DriveError.

        Where it is cancelled, the row is withdrawn. `on_withdrawn` is called when that is durable, and not before: a
        row whose file is gone would claim that the shard is here, and no heal debt would say that it is missing.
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
        try:
            is_durable = await commits.committed(seq)
        except trio.Cancelled:
            self.withdraw(row, "it was withdrawn")
            commits.when_durable(commits.seq, lambda ok: on_withdrawn() if ok else None)
            raise
        if not is_durable:
            raise DriveError(commits.failed)

    def restore(self, row: ShardRow, flaw: str) -> None:
        """Write the row of a durable shard with the next commit, and heal debt where it has a flaw. Never blocks."""
        batch = self._commits.batch
        batch.shards.append(row)
        if row.home is not None:
            self._registers.reference_checks.on_staged(row, row.home)
        batch.heal[row.data_id, row.position] = (row.owner, flaw) if flaw else None
        self._commits.schedule()

    def withdraw(self, row: ShardRow, reason: str) -> None:
        """Drop a shard's row with the next commit, and record heal debt. Never blocks."""
        batch = self._commits.batch
        batch.drop_shards.append((row.data_id, row.position))
        batch.heal[row.data_id, row.position] = (row.owner, reason)
        if row.body is not None:
            batch.drop_bodies.add(row.body)
        self._commits.schedule()

    def add_debt(self, header: ShardHeader | ShardRow, reason: str) -> None:
        """Record heal debt with the next commit. Never blocks.

        A shard that is being removed gets none: its file goes before its row.
        """
        shard = header.data_id, header.position
        if not self._commits.failed and shard not in self._removing:
            self._commits.batch.heal[shard] = (header.owner, reason)
            self._commits.schedule()

    def add_lacking(self, owners: Mapping[DataId, RowKey], position: int) -> None:
        """Record heal debt for these bodies with the next commit, except for those that are here by then."""
        for data_id, owner in owners.items():
            self._commits.batch.debt[data_id, position] = owner
        self._commits.schedule()

    async def count_debt(self, without: Collection[DataId]) -> tuple[int, bool]:
        """Count the shards that are owed, and tell whether there are hints for other drives.

        Shards of the bodies in `without` do not count, nor do hints on system registers: these have no shards, and
        nobody asks for the hints of a former system set. Raises DriveError.
        """
        return await self.read(
            lambda index: (
                index.count_debt(without),
                bool(index.hints_after(AFTER_SYSTEM, None, 1)),
            )
        )

    async def collect(
        self,
        limit: int,
        unlink: Callable[[Sequence[ShardKey]], Awaitable[None]],
        *,
        early_ms: int = 0,
    ) -> float | None:
        """Remove some garbage: rows of deleted buckets, and at most `limit` bodies that are due within `early_ms`.

        `unlink` removes the files of the shards, before their rows go. Both are gone when this returns. Returns for how
        many seconds the oldest garbage left has been due; None: there is none. Raises DriveError, and what `unlink`
        raises.
        """
        is_more = await self._registers.sweep()
        if self._registers.is_gc_paused:
            return None
        now = self._registers.clock.now_ms() + early_ms
        found = [] if self._no_garbage.is_known else await self._find_garbage(now, limit)
        if found:
            await self._remove([(d, shards) for d, _, shards in found], unlink)
        if len(found) == limit:
            return (now - found[-1][1]) / 1000
        return 0.0 if is_more else None

    async def _find_garbage(self, now: int, limit: int) -> list[_DueGarbage]:
        def find(index: IndexReads) -> tuple[list[_DueGarbage], bool]:
            due = [(d, at, index.shards_of(d)) for d, at in index.due_garbage(now, limit)]
            return due, not index.due_garbage(sys.maxsize, 1)

        end_read = self._no_garbage.begin_read()
        found, is_empty = await self.read(find)
        end_read(is_empty)
        return found

    async def _remove(
        self,
        due: Sequence[tuple[DataId, Sequence[ShardRow]]],
        unlink: Callable[[Sequence[ShardKey]], Awaitable[None]],
    ) -> None:
        removing = {(d, s.position) for d, shards in due for s in shards}
        self._removing |= removing
        try:
            await unlink([(d, s.position) for d, shards in due for s in shards if s.body is None])
        except BaseException:
            self._removing -= removing
            raise
        batch = self._commits.batch
        for data_id, shards in due:
            batch.drop_garbage.append(data_id)
            for shard in shards:
                batch.drop_shards.append((data_id, shard.position))
                batch.heal[data_id, shard.position] = None
                if shard.body is not None:
                    batch.drop_bodies.add(shard.body)
        seq = self._commits.seq
        self._commits.schedule()
        self._commits.when_durable(seq, lambda _: self._removing.difference_update(removing))
        if not await self._commits.committed(seq):
            raise DriveError(self._commits.failed)

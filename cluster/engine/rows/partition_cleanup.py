"""Deletes what a drive has of partitions that have left it, and tags its rows after a split (I31).

One pass serves all partitions. It goes through the shards, the repair queue and the rows, in this order. A pass
that a restart interrupts begins again, and skips what is already deleted.

A partition leaves a drive only when its replacement has all rows and shards, so nothing here needs a grace period. The
shards at a position that the layout has given back to the drive are kept, since they cannot be out of date (I6).
"""

from collections.abc import Awaitable, Callable, Sequence
from functools import partial

import attrs
import trio

from cluster.base.ids import NO_DATA_ID, DataId, PartitionId, RowKey
from cluster.engine.index.group_commit import GroupCommit
from cluster.engine.index.group_read import GroupRead
from cluster.engine.index.rows import IndexReads, ShardRow
from cluster.engine.rows.queues.repair_queue import read_queue_page
from cluster.engine.rows.registers import Registers
from cluster.layout.partitions import SYSTEM
from cluster.register.anti_entropy import FIRST_ROW
from cluster.register.holdings import TAG_BITS, Holdings
from cluster.register.keys import AFTER_SYSTEM

_AT_A_TIME = 256  # shards, entries or rows
type RemoveShards = Callable[[Sequence[ShardRow]], Awaitable[None]]


@attrs.define
class _Pass:
    """A pass over the drive. Each cursor is None once its table is done."""

    holdings: Holdings  # at its start
    deleted: frozenset[PartitionId]
    shard: DataId | None
    repair: DataId | None
    row: RowKey | None
    last_row: RowKey | None  # exclusive; None for the end of the index


class PartitionCleanup:
    """The cleanup of one drive. `step` must be called periodically."""

    def __init__(self, registers: Registers, commits: GroupCommit, reads: GroupRead) -> None:
        self._registers = registers
        self._commits = commits
        self._reads = reads
        self._pass: _Pass | None = None
        self._has_strays = False
        self._lock = trio.Lock()

    @property
    def is_running(self) -> bool:
        """Whether a pass has begun, and has not ended."""
        return self._pass is not None

    def look_for_strays(self, shards: Sequence[ShardRow]) -> None:
        """Requests a pass if one of these shards does not belong here, as after a slow PUT."""
        holdings = self._registers.holdings
        if _may_delete_shards(holdings):
            self._has_strays |= bool(_find_strays(holdings, shards))

    async def step(self, remove: RemoveShards) -> bool:
        """Handles a page of each table that the pass reaches. Raises DriveError.

        It begins a pass if one is needed, and returns False if there is none, or if another call is running. `remove`
        deletes shards with their files.
        """
        if self._pass is None and not self._lock.locked():
            self._pass = self._plan()
        if self._pass is None or self._lock.locked():
            return False
        async with self._lock:
            current = self._pass
            await self._commits.committed(self._commits.newest)  # the index must show all rows
            if current.shard is not None:
                current.shard = await self._delete_shards(current.shard, remove)
            if current.shard is None and current.repair is not None:
                current.repair = await self._drop_repairs(current.repair)
            if current.shard is None and current.repair is None and current.row is not None:
                current.row = await self._clean_rows(current, current.row)
            if current.row is None:
                await self._registers.layout.finish_cleanup(current.holdings, current.deleted)
                self._pass = None
        return True

    def _plan(self) -> _Pass | None:
        """Returns the next pass, or None if there is nothing to delete and nothing to tag.

        While garbage collection is paused after a forced recovery, no shard is deleted. Rows are then deleted only for
        partitions that the layout has given back to the drive, because it cannot serve those until they are gone.
        """
        holdings = self._registers.holdings
        if holdings.layout is None:
            return None
        is_paused = self._registers.is_gc_paused
        deleted = holdings.stale.intersection(holdings.roles) if is_paused else holdings.stale
        deletes_objects = bool(deleted - {SYSTEM})
        deletes_shards = (deletes_objects or self._has_strays) and not is_paused
        if not (deleted or deletes_shards or holdings.has_old_tags):
            return None
        first_body = None
        if deletes_shards:
            first_body = NO_DATA_ID
            self._has_strays = False
        visits_objects = deletes_objects or holdings.has_old_tags
        return _Pass(
            holdings=holdings,
            deleted=deleted,
            shard=first_body,
            repair=first_body,
            row=FIRST_ROW,
            last_row=None if visits_objects else AFTER_SYSTEM,
        )

    async def _delete_shards(self, after: DataId, remove: RemoveShards) -> DataId | None:
        """Removes those shards of the next page that do not belong on the drive. Returns the next cursor, or None."""
        holdings = self._registers.holdings
        if not _may_delete_shards(holdings) or self._registers.is_gc_paused:
            return None

        def find(index: IndexReads) -> tuple[list[ShardRow], list[ShardRow]]:
            shards = index.shards_after(after, _AT_A_TIME)
            return shards, _find_strays(holdings, shards)

        shards, strays = await self._reads.run_scan(find)
        if holdings is not self._registers.holdings:
            return after  # the new layout may want them
        if strays:
            await remove(strays)
            self._queue_wanted(strays, holdings)
        return shards[-1].data_id if len(shards) >= _AT_A_TIME else None

    def _queue_wanted(self, removed: Sequence[ShardRow], before: Holdings) -> None:
        """Queues the shards for repair that a layout has given back to the drive while they were being removed."""
        holdings = self._registers.holdings
        if holdings is before:
            return
        for shard in removed:
            if holdings.keeps_shard(shard.owner, shard.position):
                self._commits.batch.repair_if_absent[shard.data_id, shard.position] = shard.owner
                self._commits.schedule()

    async def _drop_repairs(self, after: DataId) -> DataId | None:
        """Drops the entries of the next page of the repair queue whose shards do not belong on the drive.

        Returns the next cursor, or None at the end. If the layout changes during the read, the page is read again.
        """
        holdings = self._registers.holdings
        page = await self._reads.run_scan(partial(read_queue_page, holdings, after, _AT_A_TIME))
        if holdings is not self._registers.holdings:
            return after
        self._registers.repair_queue.drop(page.unwanted)
        return page.next

    async def _clean_rows(self, current: _Pass, start: RowKey) -> RowKey | None:
        """Deletes the next rows if their partitions have left, and updates old tags. Returns the cursor, or None."""
        holdings = current.holdings
        rows = self._registers.rows
        heads = await self._reads.run_scan(
            lambda index: index.scan_heads(start, current.last_row, _AT_A_TIME)
        )
        wrongly_tagged = []
        for head in heads:
            partition = holdings.locate(head.row)
            if partition in current.deleted:
                rows.delete_stored(head)
            elif head.flags & TAG_BITS != holdings.tag_of(partition):
                wrongly_tagged.append(head.row)
        await rows.visit(wrongly_tagged, rows.update_tag)  # requests may be changing them
        return RowKey(heads[-1].row + b"\0") if len(heads) == _AT_A_TIME else None


def _may_delete_shards(holdings: Holdings) -> bool:
    """Returns False for a drive that the layout does not know yet, which may have adopted the files of another."""
    layout = holdings.layout
    return layout is not None and holdings.drive in layout.entries


def _find_strays(holdings: Holdings, shards: Sequence[ShardRow]) -> list[ShardRow]:
    """Returns the shards that the layout does not put on the drive."""
    return [shard for shard in shards if not holdings.keeps_shard(shard.owner, shard.position)]

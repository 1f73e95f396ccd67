"""The saved progress of a drive that copies the rows of partitions (see cluster.healing.anti_entropy.full_sync).

It is stored in the drive's own index, after the rows that it covers. Neither a crash nor a rollback of the drive can
therefore keep a checkpoint and lose those rows.
"""

import msgspec

from cluster.base.ids import DriveId, RowKey
from cluster.engine.index.group_commit import GroupCommit
from cluster.engine.index.group_read import GroupRead
from cluster.layout.partitions import KeySpace


class SyncCheckpoint(msgspec.Struct, frozen=True, array_like=True):
    """How far a drive has copied the rows of each source."""

    since: int  # the epoch in which the drive got its position
    cursors: dict[DriveId, RowKey] = {}  # by source: start of the next page
    synced: tuple[DriveId, ...] = ()  # sources that have been copied completely
    # By source: the last epoch in which it began to vote on rows that are copied.
    voted: dict[DriveId, int] = {}


_decoder = msgspec.msgpack.Decoder(dict[tuple[int, int], SyncCheckpoint])
_NAME = "syncs"
_KEPT = 64  # a sync whose checkpoint is dropped only takes longer after a restart


class SyncCheckpoints:
    """The checkpoints of one drive, one for the partitions of a key space that it got in one epoch."""

    def __init__(self, commits: GroupCommit, reads: GroupRead) -> None:
        self._commits = commits
        self._reads = reads
        self._saved: dict[tuple[int, int], SyncCheckpoint] | None = None

    async def load(self, key_space: KeySpace, since: int) -> SyncCheckpoint:
        """Returns the checkpoint of the sync that began in the epoch `since`, or an empty one. Raises DriveError."""
        if self._saved is None:
            data = await self._reads.run(lambda index: index.value(_NAME))
            self._saved = {} if data is None else _decoder.decode(data)
        return self._saved.get((key_space, since), SyncCheckpoint(since))

    def save(self, key_space: KeySpace, checkpoint: SyncCheckpoint) -> None:
        """Adds a checkpoint to the next commit. The drive must have acknowledged all rows that it covers."""
        saved = (self._saved or {}) | {(key_space, checkpoint.since): checkpoint}
        oldest_first = sorted(saved, key=lambda sync: saved[sync].since)
        self._saved = {sync: saved[sync] for sync in oldest_first[-_KEPT:]}
        self._commits.batch.ctl[_NAME] = msgspec.msgpack.encode(self._saved)
        self._commits.schedule()

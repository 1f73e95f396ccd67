"""The saved progress of a drive that copies the rows of its set (see cluster.healing.anti_entropy.full_sync).

It is stored in the drive's own index, after the rows that it covers. Neither a crash nor a rollback of the drive can
therefore keep a checkpoint and lose those rows.
"""

import msgspec

from cluster.base.ids import DriveId, RowKey
from cluster.drives.index.group_commit import GroupCommit
from cluster.drives.index.group_read import GroupRead
from cluster.layout.document import SYSTEM


class SyncCheckpoint(msgspec.Struct, frozen=True, array_like=True):
    """How far a drive has copied the rows of each source."""

    since: int  # the epoch in which the drive got its position
    cursors: dict[DriveId, RowKey] = {}  # by source: start of the next page
    synced: tuple[DriveId, ...] = ()  # sources that have been copied completely


_decoder = msgspec.msgpack.Decoder(SyncCheckpoint)


class SyncCheckpoints:
    """The checkpoints of one drive: one for its erasure set, and one for the system registers."""

    def __init__(self, commits: GroupCommit, reads: GroupRead) -> None:
        self._commits, self._reads = commits, reads

    async def load(self, set_id: int, since: int) -> SyncCheckpoint:
        """Returns the checkpoint of the sync that began in the epoch `since`, or an empty one. Raises DriveError."""
        data = await self._reads.run(lambda index: index.value(_name(set_id)))
        saved = None if data is None else _decoder.decode(data)
        return saved if saved is not None and saved.since == since else SyncCheckpoint(since)

    def save(self, set_id: int, checkpoint: SyncCheckpoint) -> None:
        """Adds a checkpoint to the next commit. The drive must have acknowledged all rows that it covers."""
        self._commits.batch.ctl[_name(set_id)] = msgspec.msgpack.encode(checkpoint)
        self._commits.schedule()


def _name(set_id: int) -> str:
    return "sync_system" if set_id == SYSTEM else "sync"

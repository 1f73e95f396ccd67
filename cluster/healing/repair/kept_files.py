"""Keeps repair from rebuilding the shard files that a drive has kept through the renewal of its index (ADR 18).

Such a drive queues all its shards for repair when it copies the records. Its reconciler takes them out of the queue as
it verifies their files, which on a large drive takes days.
"""

from collections.abc import Collection

from cluster.base.ids import DataId, PartitionId
from cluster.drives.drive import Drive, DriveError
from cluster.healing.row_repair import Copier
from cluster.objects.context import StoreContext
from cluster.register.anti_entropy import FindLacking, Lacking


async def confirm_lacking(
    context: StoreContext,
    copier: Copier,
    data_id: DataId,
    partition: PartitionId,
    lacking: Collection[int],
) -> list[int]:
    """Returns those of the positions `lacking` at which the shard of a body really has to be rebuilt.

    A drive that has lost its index is being rebuilt in place, and may still have the file. Such a drive is asked. For
    all other drives, the repair queue is trusted.
    """
    positions = context.layout().partition(partition).positions
    drives = context.drives_of(partition)
    rebuilding = {
        number
        for number, position in enumerate(positions)
        if not (position.data_complete or position.was_handed_over)
    }
    return [
        number
        for number in lacking
        if number not in rebuilding or await _lacks(copier, drives[number], data_id, number)
    ]


async def _lacks(copier: Copier, drive: Drive, data_id: DataId, position: int) -> bool:
    """Returns whether a shard's file is missing or corrupt. A file that is not verified yet counts as intact."""
    try:
        if await drive.stat_shard(data_id, position) is None:
            return True
    except DriveError:
        return False
    # The file is corrupt, or it has been verified since the drive was asked.
    reply = await copier.ask(drive, FindLacking(data=[data_id], epoch=copier.epoch))
    return isinstance(reply, Lacking) and bool(reply.data)

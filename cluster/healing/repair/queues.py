"""Reads the repair queues of drives, and asks the other drives which of the queued bodies they lack as well."""

from collections.abc import Collection, Mapping, Sequence

import msgspec

from cluster.base.ids import DataId, DriveId, PartitionId
from cluster.drives.drive import ANSWERING, FULL, STAGING, Drive
from cluster.drives.replacement_drive import ReplacementDrive
from cluster.healing.row_repair import Copier
from cluster.layout.document import Layout
from cluster.layout.partitions import Code
from cluster.layout.position_set import PositionSet
from cluster.metadata.members import DrivesOf
from cluster.register.anti_entropy import (
    FindLacking,
    Lacking,
    ListMissingShards,
    MissingShard,
    MissingShardPage,
)
from cluster.register.records import Part

# For each position, the bodies whose shard its drive lacks, or None if the drive has not responded.
type _LackingByPosition = Mapping[int, Collection[DataId] | None]


class LackingBody(msgspec.Struct, frozen=True):
    """A body from a repair queue, with what the drives of its partition have answered about their shards of it.

    The record has not been read yet, so the body's code is unknown, and it may even be garbage.
    """

    repair: MissingShard  # its entry in the repair queue
    partition: PartitionId
    lacking: Collection[int]  # positions whose drives lack their shard and can accept it
    # The positions whose present or previous drive has answered, and does not list its shard as missing.
    holders: PositionSet

    @property
    def data_id(self) -> DataId:
        """The id of the body."""
        return self.repair.data_id

    @property
    def intact_shards(self) -> int:
        """The number of intact shards as far as the drives know. It may be too high while the code changes."""
        return len(self.holders)

    def count_intact(self, code: Code | Part) -> int:
        """Returns the number of intact shards if the body has this code, and so uses only the first k + m positions."""
        return len(self.holders & PositionSet.first(code.k + code.m))

    def may_be_unreadable(self, layout: Layout) -> bool:
        """Returns False if the body has enough shards for every code that it may have."""
        codes = layout.stored_codes(layout.partition(self.partition))
        return any(self.count_intact(code) < code.k for code in codes)


def rank_bodies(
    partition: PartitionId,
    repairs: Mapping[DataId, MissingShard],
    answers: _LackingByPosition,
    writable: Collection[int],
    previous_answers: _LackingByPosition,
) -> list[LackingBody]:
    """Combines the drives' answers about the queued bodies of one partition. The most endangered bodies come first.

    Args:
        partition: The partition of the bodies.
        repairs: Their entries in the repair queues.
        answers: What the drive of each position lacks.
        writable: The positions whose drives can accept shards.
        previous_answers: What the previous drives lack, for the positions whose shards are still moving.
    """

    def has_shard(answer: Collection[DataId] | None, data_id: DataId) -> bool:
        return answer is not None and data_id not in answer

    bodies = []
    for data_id, repair in repairs.items():
        lacking = []
        holders = []
        for position, answer in sorted(answers.items()):
            if position in writable and answer is not None and data_id in answer:
                lacking.append(position)
            if has_shard(answer, data_id) or has_shard(previous_answers.get(position), data_id):
                holders.append(position)
        bodies.append(LackingBody(repair, partition, lacking, PositionSet.of(holders)))
    return sorted(bodies, key=lambda body: body.intact_shards)


async def read_repair_queues(
    copier: Copier,
    drives_of: DrivesOf,
    queues_of: Sequence[Drive],
    after: DataId,
    without: Collection[DriveId] = (),
) -> tuple[list[LackingBody], DataId | None, bool]:
    """Reads a page of some drives' repair queues, and asks the drives of these bodies which shards they lack.

    The page begins behind the data id `after`, in the queues of the drives `queues_of`. The drives in `without` are
    not asked what they lack, and count as if they had no shards.

    Returns:
        The bodies, those with the fewest intact shards first; the value of `after` for the next page, or None after
        the last page; and whether the queues of all drives in service were read.
    """
    request = ListMissingShards(
        after=after, limit=copier.settings.rows, epoch=copier.epoch, key_space=copier.key_space
    )
    asked = [(drive, request) for drive in queues_of if drive.state in ANSWERING]
    pages = [page for page in await copier.ask_each(asked) if isinstance(page, MissingShardPage)]
    end = min((page.next for page in pages if page.next is not None), default=None)
    repairs: dict[PartitionId, dict[DataId, MissingShard]] = {}
    for page in pages:
        for repair in page.repairs:
            # Entries beyond the shortest page are left for the next call.
            if end is None or repair.data_id <= end:
                repairs.setdefault(copier.locate(repair.owner), {})[repair.data_id] = repair
    drives_by_partition = {partition: drives_of(partition) for partition in repairs}
    lacking = await _find_lacking(copier, repairs, drives_by_partition, without)
    bodies: list[LackingBody] = []
    for partition, drives in drives_by_partition.items():
        answers = {position: lacking.get(drive.drive_id) for position, drive in enumerate(drives)}
        previous_answers = {
            position: lacking.get(drive.previous.drive_id)
            for position, drive in enumerate(drives)
            if isinstance(drive, ReplacementDrive)
        }
        writable = [position for position, drive in enumerate(drives) if _accepts_repairs(drive)]
        bodies += rank_bodies(partition, repairs[partition], answers, writable, previous_answers)
    return sorted(bodies, key=lambda body: body.intact_shards), end, len(pages) == len(asked)


def _accepts_repairs(drive: Drive) -> bool:
    """Returns whether this node can write a shard to the drive. Only its own node may use a full drive's reserve."""
    is_local = not drive.cost
    return drive.state in STAGING or (drive.state in FULL and is_local)


async def _find_lacking(
    copier: Copier,
    bodies_by_partition: Mapping[PartitionId, Collection[DataId]],
    drives_by_partition: Mapping[PartitionId, Sequence[Drive]],
    without: Collection[DriveId],
) -> dict[DriveId, set[DataId]]:
    """Asks each drive once about the bodies of all its partitions, and returns what those that respond lack."""
    drives = dict[DriveId, Drive]()
    partitions_by_drive = dict[DriveId, tuple[PartitionId, ...]]()
    for partition, members in drives_by_partition.items():
        previous_drives = [
            drive.previous for drive in members if isinstance(drive, ReplacementDrive)
        ]
        for drive in (
            *members,
            *(previous for previous in previous_drives if previous.state in ANSWERING),
        ):
            if drive.drive_id not in without:
                drives[drive.drive_id] = drive
                partitions_by_drive[drive.drive_id] = (
                    *partitions_by_drive.get(drive.drive_id, ()),
                    partition,
                )
    # Drives with the same partitions share one request.
    requests = {
        partitions: FindLacking(
            data=[
                data_id for partition in partitions for data_id in bodies_by_partition[partition]
            ],
            epoch=copier.epoch,
        )
        for partitions in set(partitions_by_drive.values())
    }
    replies = await copier.ask_each(
        [(drives[drive_id], requests[partitions_by_drive[drive_id]]) for drive_id in drives]
    )
    return {
        drive_id: set(reply.data)
        for drive_id, reply in zip(drives, replies, strict=True)
        if isinstance(reply, Lacking)
    }

"""The activation rule for a drive that is refilling after a forced recovery (ADR 21).

Unlike a rebuilding drive, a refilling drive counts in the quorums from the epoch in which it got its position, and each
read queries one more drive to compensate (see cluster.layout.votes). It therefore only has to copy the values that were
chosen before that epoch.
"""

from collections.abc import Collection, Mapping

from cluster.base.ids import DriveId
from cluster.layout.partitions import DriveRef, Partition
from cluster.layout.quorum import Quorum
from cluster.topology.changes.refusals import NotSyncedError, WrongStepError


def refill_sources(partition: Partition, number: int) -> tuple[list[DriveRef], int]:
    """Returns the drives from which position `number` copies rows, and how many of them it must copy completely.

    Any Qr voting drives suffice. If there are fewer, a row may exist on only one drive, so all remaining drives are
    needed.
    """
    others = [other for index, other in enumerate(partition.positions) if index != number]
    voters = [other.ref for other in others if other.voting]
    needed = Quorum(len(partition.positions)).read
    if len(voters) >= needed:
        return voters, needed
    everyone = [other.ref for other in others if other.recovery != "lost"]
    return everyone, len(everyone)


def require_refilled(
    partition: Partition,
    number: int,
    synced: Mapping[DriveId, Collection[DriveId]],
    epochs: Mapping[DriveId, int],
) -> None:
    """Raises NotSyncedError or WrongStepError unless the drive at position `number` has copied enough rows.

    `synced` and `epochs` are the fields of Evidence.
    """
    position = partition.positions[number]
    label = f"position {number} of partition {partition.id}"
    if position.recovery == "lost":
        raise WrongStepError(f"the drive at {label} is lost: replace it")
    sources, needed = refill_sources(partition, number)
    copied = sum(
        ref.drive in synced.get(position.drive, ()) and epochs.get(ref.drive, 0) >= position.since
        for ref in sources
    )
    if position.drive not in synced or copied < needed:
        raise NotSyncedError(
            f"{label} has copied the metadata of {copied} other drives, and needs those of {needed}: wait for its sync"
        )

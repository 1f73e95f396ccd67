"""Decides when a drive that is refilling after a forced recovery may be activated (ADR 21). Pure.

Unlike a rebuilding drive, it counts in the quorums from the epoch in which it came, and each read asks one drive more
for it (cluster.layout.votes). So it only has to copy the values that were chosen before that epoch.
"""

from collections.abc import Collection, Mapping

from cluster.base.ids import DriveId
from cluster.layout.document import DriveRef, ErasureSet
from cluster.layout.quorum import Quorum
from cluster.topology.changes.refusals import NotSyncedError, WrongStepError


def refill_sources(erasure_set: ErasureSet, number: int) -> tuple[list[DriveRef], int]:
    """The drives from which the drive at a position copies rows, and of how many it needs all rows.

    These are Qr drives that vote. Where there are fewer, any row may be on only one drive, so it needs all drives.
    """
    others = [one for at, one in enumerate(erasure_set.positions) if at != number]
    voters, needed = [p.ref for p in others if p.voting], Quorum(len(erasure_set.positions)).read
    if len(voters) >= needed:
        return voters, needed
    everyone = [p.ref for p in others if p.recovery != "lost"]
    return everyone, len(everyone)


def require_refilled(
    erasure_set: ErasureSet,
    number: int,
    synced: Mapping[DriveId, Collection[DriveId]],
    epochs: Mapping[DriveId, int],
) -> None:
    """Raises NotSyncedError or WrongStepError unless the drive at a position has copied enough. See Evidence."""
    position, place = (
        erasure_set.positions[number],
        f"position {number} of set {erasure_set.set_id}",
    )
    if position.recovery == "lost":
        raise WrongStepError(f"the drive at {place} is lost: replace it")
    sources, needed = refill_sources(erasure_set, number)
    copied = sum(
        ref.drive in synced.get(position.drive, ()) and epochs.get(ref.drive, 0) >= position.since
        for ref in sources
    )
    if position.drive not in synced or copied < needed:
        raise NotSyncedError(
            f"{place} has the rows of {copied} other drives, and needs those of {needed}: wait for its sync"
        )

"""Builds the layout with which the surviving drives continue after a quorum is permanently lost (ADR 21).

The forced layout is the only layout that is not chosen by a quorum. It abandons every drive and node that does not
respond, and reduces the quorums to the remaining drives (see cluster.layout.votes). All later changes are ordinary
ones.
"""

import enum
from collections.abc import Collection, Mapping

import msgspec
from msgspec.structs import replace

from cluster.base.ids import DriveId, NodeId, PartitionId
from cluster.layout.document import Layout, Recovery
from cluster.layout.partitions import SYSTEM, DriveRef, Partition, Position
from cluster.layout.validation import check_layout
from cluster.layout.votes import voters_of
from cluster.topology.changes import resize
from cluster.topology.changes.history import add_to_history
from cluster.topology.changes.positions import next_epoch
from cluster.topology.changes.refusals import LayoutRefusedError, TooFewRemainError, WrongStepError
from cluster.topology.changes.stalls import find_stalled_partitions
from cluster.topology.tolerance import tolerates

# Exceeds the number of layout changes that the lost nodes can have made without the survivors.
_EPOCH_GAP = 1_000_000


class QuorumExistsError(LayoutRefusedError):
    """Every partition has its write quorum, and no layout change is stalled, so nothing needs to be forced."""


class Survivors(msgspec.Struct, frozen=True, kw_only=True):
    """The nodes and drives that respond. All others are abandoned."""

    nodes: frozenset[NodeId]
    drives: frozenset[DriveId]  # including those that were rolled back
    rolled_back: frozenset[DriveId] = frozenset()
    dropped: frozenset[DriveId] = frozenset()  # dead drives that their nodes have removed
    damaged: frozenset[DriveId] = frozenset()  # drives that have lost ranges of rows
    lacking: frozenset[DriveId] = frozenset()  # drives that may lack shards

    @property
    def intact(self) -> frozenset[DriveId]:
        """The drives that still have everything that they have acknowledged, or know what they have lost."""
        return self.drives - self.rolled_back

    def keep(self, ref: DriveRef | None) -> DriveRef | None:
        """Returns the drive if it has survived, otherwise None."""
        return ref if ref is not None and ref.drive in self.drives else None


class Risk(enum.Enum):
    """What a forced recovery may undo in one partition, from the least to the most."""

    NONE = "none"
    DELETIONS = "deletions"  # a rolled-back drive may bring back keys whose tombstones were purged
    WRITES = "writes"  # writes and deletions, whose quorum may have been lost drives only


class ForcedRecovery(msgspec.Struct, frozen=True, kw_only=True):
    """The plan of a forced recovery."""

    survivors: Survivors
    layout: Layout  # the forced layout
    risks: Mapping[PartitionId, Risk]  # by partition, including SYSTEM


def plan_recovery(
    layout: Layout, survivors: Survivors, now_ms: int, wall_ms: int
) -> ForcedRecovery:
    """Returns the forced layout and the risks of applying it.

    `now_ms` must be a hybrid time above all ballots that the survivors hold. `wall_ms` is the date to record in the
    layout's history.

    Raises:
        QuorumExistsError: Every partition still has its write quorum, and no layout change is stalled.
        LayoutRefusedError: The recovery is unnecessary for another reason, or impossible.
    """
    stalled = _find_stalled(layout, survivors)
    if not stalled:
        _refuse_needless(layout, survivors)
    survivors = _leave_out_rolled_back(layout, survivors)
    # Two recoveries from the same layout must not make the same epoch.
    epoch = max(layout.epoch + _EPOCH_GAP, now_ms)
    lost = [node for node in layout.members if node not in survivors.nodes]
    recovery = Recovery(
        epoch,
        now_ms,
        (*layout.given_up_nodes, *lost),
        rolled_back=tuple(sorted(survivors.rolled_back)),
    )
    forced = replace(
        _force_system_set(layout, survivors),
        epoch=epoch,
        partitions=tuple(
            _force_partition(layout, partition, survivors, recovery, stalled)
            for partition in layout.partitions
        ),
        recovery=recovery,
    )
    check_layout(forced)
    return ForcedRecovery(
        survivors=survivors,
        layout=add_to_history(layout, forced, wall_ms),
        risks={
            partition: _find_risk(layout, partition, survivors)
            for partition in _partition_ids(layout)
        },
    )


def resume_gc(layout: Layout) -> Layout:
    """Resumes garbage collection. Raises WrongStepError if it is not paused."""
    if layout.recovery is None or not layout.recovery.gc_paused:
        raise WrongStepError("garbage collection is not paused")
    return next_epoch(layout, recovery=replace(layout.recovery, gc_paused=False))


def _partition_ids(layout: Layout) -> list[PartitionId]:
    return [SYSTEM, *(partition.id for partition in layout.partitions)]


def _can_read(layout: Layout, partition: PartitionId, survivors: Survivors) -> bool:
    """Returns whether the intact survivors are a read quorum of a partition."""
    voters = voters_of(layout, partition)
    return voters.electorate.read.is_met(voters.bitmap(survivors.intact))


def _can_write(layout: Layout, partition: PartitionId, survivors: Survivors) -> bool:
    """Returns whether the intact survivors can choose a value in a partition, which takes promises and accepts."""
    voters = voters_of(layout, partition)
    has_accepts = voters.electorate.have_accepted(voters.bitmap(survivors.intact))
    return has_accepts and _can_read(layout, partition, survivors)


def _leave_out_rolled_back(layout: Layout, survivors: Survivors) -> Survivors:
    """Gives up the rolled-back drives if the others have every row and enough shards of every body.

    Taking them back would then add nothing but the keys that were deleted since, whose tombstones may be purged.
    """
    whole = survivors.intact - survivors.damaged
    unusable = {ref.drive for ref in layout.all_drives()} - whole
    if tolerates(layout, unusable, lacking=survivors.lacking).read_drives < 0:
        return survivors
    return replace(survivors, drives=survivors.intact, rolled_back=frozenset())


def _find_risk(layout: Layout, partition: PartitionId, survivors: Survivors) -> Risk:
    """Returns what a partition may lose. An intact read quorum without lost ranges has all acknowledged values."""
    undamaged = replace(survivors, drives=survivors.drives - survivors.damaged)
    if not _can_read(layout, partition, undamaged):
        return Risk.WRITES
    if voters_of(layout, partition).bitmap(survivors.rolled_back):
        return Risk.DELETIONS
    return Risk.NONE


def _find_stalled(layout: Layout, survivors: Survivors) -> list[PartitionId]:
    """Returns the partitions whose changes would stay stalled even if the survivors replaced their dead drives."""
    replaceable = {
        position.drive for position in layout.distinct_positions if position.node in survivors.nodes
    }
    gone = survivors.dropped | (replaceable - survivors.intact)
    return find_stalled_partitions(layout, survivors.intact, gone)


def _refuse_needless(layout: Layout, survivors: Survivors) -> None:
    """Raises LayoutRefusedError if no write quorum is lost, or if ordinary replacements of drives can restore all."""
    # A partition that has lost all its drives in an earlier recovery only needs new ones.
    empty = {
        partition.id
        for partition in layout.partitions
        if partition.lost == len(partition.positions)
    }
    stuck = [
        partition
        for partition in _partition_ids(layout)
        if partition not in empty and not _can_write(layout, partition, survivors)
    ]
    if not stuck:
        raise QuorumExistsError(
            "no write quorum is lost, so nothing needs to be forced. `storectl drive replace` replaces a dead "
            "drive, and `storectl node retire` a dead node"
        )
    if SYSTEM not in stuck and all(
        _is_replaceable(layout, partition, survivors) for partition in stuck
    ):
        raise LayoutRefusedError(
            "the store can be made writable without force: replace all its dead drives with `storectl drive replace` "
            "on their nodes"
        )


def _is_replaceable(layout: Layout, partition: PartitionId, survivors: Survivors) -> bool:
    """Returns whether ordinary drive replacements could restore the partition's write quorum.

    The new drives must be able to pass the activation rule, which requires the nodes of the old drives to release them.
    A rolled-back drive is not replaced there, because its index may hold small shards that objects still need.
    """
    stuck = layout.partition(partition)
    if stuck.is_recovering or stuck.has_joint_quorum:
        return False
    refs = [position.ref for position in stuck.positions]
    refs += [position.previous for position in stuck.positions if position.previous is not None]
    return (
        _can_read(layout, partition, survivors)
        and all(ref.node in survivors.nodes for ref in refs)
        and survivors.rolled_back.isdisjoint(ref.drive for ref in refs)
    )


def _force_partition(
    layout: Layout,
    partition: Partition,
    survivors: Survivors,
    recovery: Recovery,
    stalled: Collection[int],
) -> Partition:
    """Returns a partition as it is in the forced layout, without a resize or a handover.

    If it has lost nothing and is not `stalled`, it keeps its quorums. Otherwise only its intact voters go on voting.
    Its other surviving drives are marked as refilling, and the dead ones as lost.
    """
    is_working = partition.id not in stalled and _can_write(layout, partition.id, survivors)
    partition = _end_resize(partition)
    ended = tuple(_end_handover(position, survivors, recovery) for position in partition.positions)
    is_whole = is_working and all(_has_survived(position, survivors) for position in ended)

    def force(old: Position) -> Position:
        kept = replace(
            old, learner=survivors.keep(old.learner), previous=survivors.keep(old.previous)
        )
        if is_whole or (old.voting and old.drive in survivors.intact):
            return kept
        kept = replace(kept, voting=False, data_complete=False, vote_since=recovery.epoch)
        if old.drive in survivors.drives:
            return replace(kept, recovery="refilling", since=recovery.epoch)
        return replace(kept, recovery="lost")

    return replace(partition, positions=tuple(map(force, ended)))


def _has_survived(position: Position, survivors: Survivors) -> bool:
    """Returns whether a position's drive is intact, and a rebuild there still has the drive that voted before."""
    if position.drive not in survivors.intact:
        return False
    return (
        position.voting or position.previous is None or position.previous.drive in survivors.drives
    )


def _end_resize(partition: Partition) -> Partition:
    """Keeps all positions whose drives have the rows. The forced layout's floor covers the promises of the others."""
    if partition.resize is None:
        return partition
    if partition.resize.switched_since:
        return resize.ended(partition, len(partition.positions))
    return resize.as_before(partition)


def _end_handover(position: Position, survivors: Survivors, recovery: Recovery) -> Position:
    """Leaves a position to one of the two drives of its handover. The forced layout's floor covers their promises."""
    ended = replace(position, handover="", handover_since=0)
    old = position.previous
    is_new_lost = position.handover == "switched" and position.drive not in survivors.intact
    if is_new_lost and old is not None and old.drive in survivors.intact:
        # Every ACCEPT has needed a majority with the old drive. It gets the shards that went to the new one by repair.
        return Position(old.drive, old.node, vote_since=position.vote_since)
    return replace(ended, floor_ms=recovery.floor_ms) if position.handover == "switched" else ended


def _force_system_set(layout: Layout, survivors: Survivors) -> Layout:
    """Ends any change of the system set in progress, and keeps the surviving drives that may hold its rows."""
    settled = replace(layout, system_next=(), system_previous=(), system_since=0)
    everyone = voters_of(layout, SYSTEM).refs
    if not any(map(survivors.keep, everyone)):
        raise TooFewRemainError(
            "none of the drives that knew the buckets, users and keys is left. Bring one of them "
            "back, or copy the objects out of the remaining drives with `storectl salvage`"
        )
    if layout.system_set != SYSTEM and (
        not layout.system_next or _can_read(layout, SYSTEM, survivors)
    ):
        return settled  # every accept needed that partition, so its quorums apply
    if layout.system_set == SYSTEM and all(ref.drive in survivors.intact for ref in everyone):
        return layout
    left = tuple(ref for ref in everyone if ref.drive in survivors.drives)
    return replace(settled, system_set=SYSTEM, system=left, system_forced=True)

"""The layout changes that only stores of version 1.0 need.

- At feature level 1, a position moves by being rebuilt on its successor. Later levels hand it over.
- At that level, new system drives copy the ceilings of the old ones. Later, the layout carries a floor.
- A node of version 1.0 can remove a set that it has formed, but has not used yet (ADR 19). Such a set must therefore be
  marked as used before system registers move to it.
"""

from collections.abc import Collection

from msgspec.structs import replace

from cluster.base.ids import DriveId
from cluster.layout.document import Layout
from cluster.layout.partitions import Partition
from cluster.layout.quorum import Quorum
from cluster.topology.changes.positions import (
    Evidence,
    PositionRef,
    change_positions,
    holds_system_registers,
    position_at,
    rebuilding_position,
    require_voters,
)
from cluster.topology.changes.refusals import (
    STALL_REMEDY,
    ChangeInFlightError,
    NotSyncedError,
    SystemMemberError,
    WrongStepError,
)


def switch_move(layout: Layout, target: PositionRef) -> Layout:
    """Gives the position to its learner, which then copies rows from the other drives and from its predecessor."""
    if holds_system_registers(layout, target):
        raise SystemMemberError(
            f"the drive at {target} holds system registers: change the system set to other drives first"
        )
    old = position_at(layout, target)
    if old.learner is None:
        raise WrongStepError(f"no move of {target} has begun: begin it first")
    _require_whole_set(layout, target)
    position = rebuilding_position(layout, old, old.learner)
    return change_positions(layout, {target: lambda *_: position})


def _require_whole_set(layout: Layout, target: PositionRef) -> None:
    """Refuses a voluntary move unless all other positions are voting and complete, and form an accept quorum."""
    partition = layout.partition(target.partition)
    for number, position in enumerate(partition.positions):
        if number != target.position and not (position.voting and position.data_complete):
            raise ChangeInFlightError(
                f"{PositionRef(target.partition, number)} is {'partial' if position.voting else 'rebuilding'}: "
                "wait until the set is complete"
            )
    others = len(partition.positions) - 1
    needed = Quorum(partition.readers).accept
    require_voters(others, needed, "copy the objects to another store instead")


def require_ceilings(layout: Layout, evidence: Evidence) -> None:
    """Raises NotSyncedError unless each new system drive has copied the ceilings of enough old ones."""
    old = {ref.drive for ref in layout.system_previous}
    needed = Quorum(len(old)).accept
    left = [ref for ref in layout.system if ref.drive not in evidence.gone]
    if len(left) < Quorum(len(layout.system)).accept:
        left = list(layout.system)  # the remaining drives alone would have no quorum
    for ref in left:  # a drive that is gone will never vote
        copied = {ref.drive, *evidence.synced.get(ref.drive, ())}
        fenced = {
            drive for drive in old & copied if evidence.epochs.get(drive, 0) >= layout.system_since
        }
        if len(fenced) < needed and not old - fenced <= set(evidence.gone):
            raise NotSyncedError(
                f"drive {ref.drive.hex()} has the ceilings of {len(fenced)} of the old system drives, and needs those "
                f"of {needed}, or all that are not gone: {STALL_REMEDY}"
            )


def with_used_sets(layout: Layout, set_ids: Collection[int]) -> tuple[Partition, ...]:
    """Returns the layout's sets, with the given ones marked as used."""
    return tuple(
        replace(one, is_used=True) if one.set_id in set_ids else one for one in layout.partitions
    )


def freed_drives(old: Layout, new: Layout) -> set[DriveId]:
    """Returns the drives of the sets that were removed between two layouts."""
    removed = (one for one in old.partitions if new.find_partition(one.id) is None)
    return {position.drive for one in removed for position in one.positions}

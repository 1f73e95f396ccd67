"""Empties drives and nodes that an operator wants to take out of service, while clients continue to work.

A drive's position moves to a spare drive, which copies the object metadata and gets its shards. The old drive serves
its data until then, so no object loses redundancy. The move is recorded in the layout, and continues across restarts.
"""

from collections.abc import Collection, Sequence
from contextlib import suppress
from functools import partial

from cluster.admin.api.nodes import DegradedSet, NodeRetirement
from cluster.admin.known_drives import KnownDrive, large_enough_spares
from cluster.base.errors import ConfigError, UnavailableError
from cluster.base.ids import DriveId, NodeId
from cluster.drives.drive import ANSWERING
from cluster.layout.document import SYSTEM, DriveRef, Layout
from cluster.layout.names import name_of
from cluster.layout.quorum import Quorum
from cluster.node.core import Core
from cluster.node.recovery_advice import LAST_RESORT
from cluster.node.running import Node
from cluster.topology.changes.members import set_node_state, uses_of
from cluster.topology.changes.positions import PositionRef, begin_move, cancel_move, find_position
from cluster.topology.changes.refusals import WrongStepError
from cluster.topology.growth import FreeDrives
from cluster.topology.spares import choose_successors, retiring_positions
from cluster.topology.tolerance import set_tolerates


async def find_successor(
    node: Node, drives: Sequence[KnownDrive], old: KnownDrive
) -> tuple[DriveRef | None, bool]:
    """Returns the drive that takes over from `old`, and whether it has begun to do so. Nothing is changed.

    A spare drive has no successor. Raises ConfigError if the drive cannot be retired now.
    """
    if old.role == "free":
        return None, False
    for position in (position for one in node.layout.sets for position in one.positions):
        if position.ref == old.ref and position.learner is not None:
            return position.learner, True
        if position.previous == old.ref:
            return position.ref, True
    if old.position is None:
        raise ConfigError(f"{old.name} is about to get a position in a set: retire it afterwards")
    if old.status.state not in ANSWERING:
        raise ConfigError(
            f"{old.name} is {old.status.state.value}, so it cannot be emptied: use `storectl drive replace` to rebuild "
            "its data on an empty drive"
        )
    _require_movable(node.layout, old.position.set_id)
    spares = large_enough_spares(node.layout, drives, old.position.set_id)
    new = (await _choose_spares(node, [old.ref.drive], spares))[old.position]
    begin_move(node.layout, old.position, new)  # raises if the move is not allowed
    return new, False


def _require_movable(layout: Layout, set_id: int) -> None:
    """Raises ConfigError for a set that needs all of its drives for a quorum, because a successor cannot vote yet."""
    code = layout.code_of(set_id)
    if Quorum(code.n).accept == code.n:
        raise ConfigError(
            f"the drives of set {set_id} cannot be retired, because with the code {code.k}+{code.m} every write needs "
            "all of them: copy the buckets to a new store with `storectl migrate`"
        )


async def _choose_spares(
    node: Node, leaving: Collection[DriveId], spares: FreeDrives
) -> dict[PositionRef, DriveRef]:
    """Chooses a spare drive for the position of each leaving drive. Raises ConfigError if there are too few."""
    unused = await node.core.healing.growth.choose_fresh(spares)
    found = choose_successors(node.layout, leaving, unused)
    if found.lacking:
        count = len(found.lacking)
        more = "an empty drive" if count == 1 else f"{count} empty drives"
        positions = ", ".join(map(str, found.lacking[:3])) + (" and others" if count > 3 else "")
        how = "`storectl drive add DIRECTORY`"
        if len(node.layout.nodes) > 1:
            most = node.layout.code_of(found.lacking[0].set_id).m
            how += f" on other nodes, or let another node join; at most {most} drives of a set may be on one machine"
        raise ConfigError(f"there is no free drive for {positions}: add {more} with {how}")
    return dict(found.chosen)


async def retire_drive(node: Node, old: KnownDrive, new: DriveRef | None) -> None:
    """Begins to move a drive's position to `new`, or removes a spare drive of this node. Raises ClusterError."""
    if new is None:
        await node.node_drives.remove(old.ref.drive)
        return

    def change(layout: Layout) -> Layout:
        position = find_position(layout, old.ref.drive)
        if position is None:
            raise ConfigError(f"{old.name} has lost its position in the meantime")
        return begin_move(layout, position, new)

    await node.core.agreement.propose(node.table, change)


async def cancel_drive_retirement(node: Node, drive: KnownDrive) -> None:
    """Cancels a retirement before the successor has got the position. Raises ClusterError."""
    if drive.position is None:
        raise ConfigError(
            f"{drive.name} has already handed over its position: to move it back, retire the new drive"
        )
    await node.core.agreement.propose(node.table, partial(cancel_move, target=drive.position))


async def cancel_node_retirement(core: Core, target: NodeId) -> None:
    """Lets a node keep the positions that it still has. Raises ClusterError.

    All its positions get their successors at the start of a retirement, so those moves have to be cancelled, too.
    """
    await core.agreement.propose(core.table, partial(set_node_state, node=target, state="active"))
    moving = [
        PositionRef(one.set_id, number)
        for one in core.layout.sets
        for number, position in enumerate(one.positions)
        if position.node == target and position.learner is not None
    ]
    for position in moving:
        with suppress(WrongStepError):  # it has been handed over in the meantime
            await core.agreement.propose(core.table, partial(cancel_move, target=position))


def describe_node_retirement(node: Node, target: NodeId) -> NodeRetirement:
    """Returns the progress of a node's retirement, whether or not that has begun."""
    layout, drive_of = node.layout, node.core.layout_drives.drive
    positions = [position for one in layout.sets for position in one.positions]
    down = {one.drive for one in positions if drive_of(one.ref).state not in ANSWERING}
    failed = {one.drive for one in positions if one.node == target} & down
    return NodeRetirement(
        node=target,
        name=name_of(layout, target),
        positions=sum(one.node == target for one in positions),
        is_draining=any(one.node == target and one.state == "draining" for one in layout.nodes),
        is_empty=not uses_of(layout, target),
        degraded_sets=[
            DegradedSet(
                set_id=one.set_id,
                tolerates=set_tolerates(layout, one.set_id, down).drives,
                tolerates_then=set_tolerates(layout, one.set_id, down - failed).drives,
            )
            for one in layout.sets
            if any(position.drive in failed for position in one.positions) and not one.is_recovering
        ],
    )


async def check_node_retirement(node: Node, targets: Collection[NodeId]) -> None:
    """Checks that these nodes can be retired together, in addition to those that are being retired already.

    Raises:
        ConfigError: The other nodes have too few spare drives, or the code of a set allows no move.
        UnavailableError: There is no quorum.
    """
    if lost := node.core.describe_lost_quorum(SYSTEM):
        raise UnavailableError(f"{lost}, so no node can be retired. {LAST_RESORT}")
    for one in node.layout.sets:
        if any(position.node in targets for position in one.positions):
            _require_movable(node.layout, one.set_id)
    free = node.core.layout_drives.free_drives()
    spares = {host: drives for host, drives in free.items() if host not in targets}
    leaving = [position.drive for position in retiring_positions(node.layout, targets)]
    await _choose_spares(node, leaving, spares)

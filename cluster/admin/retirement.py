"""Empties drives and nodes that an operator wants to take out of service, while clients continue to work.

A retirement only marks the drive or the node in the layout. The rebalancer then moves its data to the other drives, and
it serves that data until then, so no object loses redundancy.
"""

from collections.abc import Collection
from contextlib import suppress
from functools import partial

import attrs

from cluster.admin.api.nodes import DegradedSet, NodeRetirement
from cluster.base.errors import ConfigError, UnavailableError
from cluster.base.ids import DriveId, NodeId
from cluster.healing.rebalance.removal import find_shortage
from cluster.layout.document import SYSTEM
from cluster.layout.levels import SECOND_LEVEL, require_level
from cluster.layout.names import name_of
from cluster.node.core import Core
from cluster.node.recovery_advice import LAST_RESORT
from cluster.node.running import Node
from cluster.topology.changes.drive_list import list_drives, set_drive_state
from cluster.topology.changes.members import set_node_state, uses_of
from cluster.topology.changes.refusals import WrongStepError
from cluster.topology.tolerance import set_tolerates


async def check_retirement(
    node: Node, drives: Collection[DriveId], what: str, *, force: bool = False
) -> None:
    """Checks that the store can do without these drives, in addition to those that are being retired already.

    `what` names them. With `force`, the store may survive fewer failures afterwards.

    Raises:
        ConfigError: The other drives lack space or failure domains, or the feature level is too low.
        UnavailableError: There is no quorum.
    """
    core = node.core
    require_level(node.layout.feature_level, SECOND_LEVEL, "retiring a drive or a node")
    if lost := core.describe_lost_quorum(SYSTEM):
        raise UnavailableError(f"{lost}, so nothing can be retired. {LAST_RESORT}")
    await core.peers.refresh_drives()
    inventory = await core.rebalancer.take_inventory()
    # New drives count at once, although they are listed only after a while.
    with suppress(WrongStepError):
        inventory = attrs.evolve(
            inventory, layout=list_drives(inventory.layout, inventory.entries())
        )
    check = partial(find_shortage, inventory, drives, keeps_tolerance=not force)
    if (shortage := await core.runtime.offload(check)) is not None:
        # A change of the code does not end while one of its drives is out of service.
        later = (
            " That may be different when the change of the code has ended."
            if node.layout.code_change and core.layout_drives.find_down().isdisjoint(drives)
            else ""
        )
        raise ConfigError(f"{what} cannot be retired. {shortage.describe()}{later}")


async def retire_drive(node: Node, drive: DriveId) -> None:
    """Begins to empty a drive, which its node removes afterwards. Raises ClusterError."""
    await node.core.rebalancer.list_drives()
    await node.core.agreement.propose(
        node.table, partial(set_drive_state, drives=[drive], state="retiring")
    )


async def cancel_drive_retirement(node: Node, drive: DriveId) -> None:
    """Lets a drive stay, and get back what it has handed over. Raises ClusterError."""
    await node.core.agreement.propose(
        node.table, partial(set_drive_state, drives=[drive], state="active")
    )


async def retire_node(node: Node, target: NodeId) -> None:
    """Begins to empty all drives of a node. Raises ClusterError."""
    await node.core.rebalancer.list_drives()
    await node.core.agreement.propose(
        node.table, partial(set_node_state, node=target, state="draining")
    )


async def cancel_node_retirement(core: Core, target: NodeId) -> None:
    """Lets a node stay, and get back what it has handed over. Raises ClusterError."""
    await core.agreement.propose(core.table, partial(set_node_state, node=target, state="active"))


def describe_node_retirement(node: Node, target: NodeId) -> NodeRetirement:
    """Returns the progress of a node's retirement, whether or not that has begun."""
    layout, down = node.layout, node.core.layout_drives.find_down()
    positions = [position for one in layout.partitions for position in one.positions]
    failed = {one.drive for one in positions if one.node == target} & down
    degraded = {
        one.set_id
        for one in layout.partitions
        if any(position.drive in failed for position in one.positions) and not one.is_recovering
    }
    return NodeRetirement(
        node=target,
        name=name_of(layout, target),
        positions=sum(one.node == target for one in positions),
        is_draining=any(one.node == target and one.state == "draining" for one in layout.nodes),
        is_empty=not uses_of(layout, target),
        degraded_sets=[
            DegradedSet(
                set_id=set_id,
                tolerates=set_tolerates(layout, set_id, down).drives,
                tolerates_then=set_tolerates(layout, set_id, down - failed).drives,
            )
            for set_id in sorted(degraded)
        ],
    )


async def check_node_retirement(
    node: Node, targets: Collection[NodeId], *, force: bool = False
) -> None:
    """Calls `check_retirement` for all drives of these nodes."""
    drives = [ref.drive for ref in node.core.rebalancer.known_drives() if ref.node in targets]
    names = ", ".join(name_of(node.layout, one) for one in targets)
    await check_retirement(node, drives, f"node {names}", force=force)

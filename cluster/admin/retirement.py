"""Checks and describes the retirement of drives and nodes, which are emptied while clients continue to work.

A retirement only marks the drive or the node in the layout. The rebalancer then moves its data to the other drives, and
it serves that data until then, so no object loses redundancy.
"""

from collections.abc import Collection
from functools import partial

import attrs

from cluster.admin.api.nodes import DegradedSet, NodeRetirement
from cluster.admin.known_drives import KnownDrive
from cluster.base.errors import ConfigError, UnavailableError
from cluster.base.ids import DriveId, NodeId
from cluster.drives.drive import ANSWERING
from cluster.healing.rebalance.removal import find_shortage
from cluster.layout.document import Layout
from cluster.layout.names import name_of
from cluster.layout.partitions import SYSTEM
from cluster.node.recovery_advice import LAST_RESORT
from cluster.node.running import Node
from cluster.topology.changes.members import is_in_use
from cluster.topology.tolerance import tolerates


async def check_retirement(
    node: Node, drives: Collection[DriveId], what: str, *, force: bool = False
) -> Layout:
    """Checks that the store can do without these drives, in addition to those that are being retired already.

    `what` names them. With `force`, the store may survive fewer failures afterwards. Returns the layout that was
    checked, for `as_checked`.

    Raises:
        ConfigError: The other drives lack space or failure domains, or objects may need an absent replacement.
        UnavailableError: There is no quorum.
    """
    core = node.core
    if lost := core.describe_lost_quorum(SYSTEM):
        raise UnavailableError(f"{lost}, so nothing can be retired. {LAST_RESORT}")
    await core.peers.refresh_drives()
    absent = _find_absent_replacements(node, drives)
    if absent and not await core.stop_gate.can_lose(absent):
        raise ConfigError(
            f"{what} cannot be retired, because objects that were written after it replaced other disks may need it. "
            "Put it back, and bring back all other absent drives. If it is lost for good, first delete the objects "
            "that `storectl heal status` lists as unreadable"
        )
    inventory = await core.rebalancer.take_inventory()
    inventory = attrs.evolve(inventory, layout=inventory.with_new_drives())
    check = partial(find_shortage, inventory, drives, keeps_tolerance=not force)
    if (shortage := await core.runtime.offload(check)) is not None:
        # A change of the code does not end while one of its drives is out of service.
        later = (
            " That may be different when the change of the code has ended."
            if node.layout.code_change and core.layout_drives.find_down().isdisjoint(drives)
            else ""
        )
        raise ConfigError(f"{what} cannot be retired. {shortage.describe()}{later}")
    return inventory.layout


def _find_absent_replacements(node: Node, drives: Collection[DriveId]) -> set[DriveId]:
    """Returns those of the drives that are out of service, and whose retirement would undo a replacement (I40).

    Their positions would fall back to the previous drives, which lack the shards that were written meanwhile.
    """
    down = node.core.layout_drives.find_down()
    undone = {
        position.drive
        for partition in node.layout.partitions
        for position in partition.positions
        if position.previous is not None and position.previous.drive not in down
    }
    return undone.intersection(drives, down)


def check_node_keeps_drive(node: Node, old: KnownDrive, staying: Collection[KnownDrive]) -> None:
    """Raises ConfigError unless the node of `old` has one of the `staying` drives, on which it can record the removal.

    A node that is down records it when it returns, so its drives need not answer now.
    """
    host = old.ref.node
    siblings = [drive for drive in staying if drive.ref.node == host]
    if node.core.is_up(host):
        siblings = [drive for drive in siblings if drive.status.state in ANSWERING]
    if not siblings:
        raise ConfigError(
            f"{old.name} cannot be retired, because node {old.node_name} would have no drive in service. Add or "
            f"replace a drive there first, or run `storectl node retire {old.node_name}`"
        )


def describe_node_retirement(node: Node, target: NodeId) -> NodeRetirement:
    """Returns the progress of a node's retirement, whether or not that has begun."""
    layout = node.layout
    down = node.core.layout_drives.find_down()
    held = [
        (partition, position)
        for partition in layout.partitions
        for position in partition.positions
        if position.node == target
    ]
    failed = {position.drive for _, position in held} & down
    needs_rebuild = any(
        position.drive in failed and not partition.is_recovering for partition, position in held
    )
    degraded = []
    if needs_rebuild:
        tolerance_now = tolerates(layout, down, objects_only=True)
        tolerance_afterwards = tolerates(layout, down - failed, objects_only=True)
        degraded.append(
            DegradedSet(tolerates=tolerance_now.drives, tolerates_then=tolerance_afterwards.drives)
        )
    return NodeRetirement(
        node=target,
        name=name_of(layout, target),
        positions=len(held),
        is_draining=any(
            entry.node == target and entry.state == "draining" for entry in layout.nodes
        ),
        is_empty=not is_in_use(layout, target),
        degraded_sets=degraded,
    )

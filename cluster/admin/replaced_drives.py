"""Decides what becomes of a replaced node or drive before its rebuild has ended (I40).

A replaced drive stays in its node's list, so that it is opened if its disk returns, and then serves the shards that its
replacement still lacks. `NodeDrives.follow_layout` removes it when no position names it any more.

A drive or a node that returns at the path or the address of its replacement displaces that, and with it the shards of
the objects that were written meanwhile. It is therefore taken back only when no object needs the replacement. Until
then, the replacement is merely absent, and can return.
"""

from contextlib import suppress
from functools import partial

import msgspec

from cluster.base.errors import ClusterError
from cluster.base.ids import DriveId, NodeId
from cluster.drives.drive import ANSWERING
from cluster.node.core import Core
from cluster.node.running import Node
from cluster.topology.changes.drive_list import is_retiring, is_taking_over, reverse_replacement
from cluster.topology.changes.members import reverse_succession
from cluster.topology.changes.stalls import is_in_the_way
from cluster.topology.stopping import drives_on

_STILL_NEEDED = (
    "old disks have returned in the place of their replacements, and are not taken back while objects may need those. "
    "Do not erase the new disks. If objects stay unreadable, put the new disks back"
)


class DriveTakenBack(msgspec.Struct, frozen=True):
    """Event: a replaced drive has returned at the path of its unfinished replacement, and keeps its place."""

    path: str
    drive: DriveId


async def check_replaced_drives(node: Node) -> None:
    """Takes back this node or its drives if they have displaced their replacements, and releases those in the way."""
    core = node.core
    successor = _find_displaced_successor(core)
    replacements = _find_displaced_drives(node)
    displaced = set(replacements.values())
    if successor is not None:
        displaced |= drives_on(core.layout, [successor])
    is_needed = bool(displaced) and not await core.stop_gate.can_lose(displaced)
    core.local_warnings["displaced drives"] = _STILL_NEEDED if is_needed else ""
    if not is_needed:
        with suppress(ClusterError):  # without a quorum, the next check tries again
            if successor is not None:
                change = partial(reverse_succession, node=core.me)
                await core.agreement.propose(core.registers, change)
            for old, new in replacements.items():
                await _take_back(node, old, new)
    for old in _list_retiring(node):
        with suppress(ClusterError):
            await _release_if_in_the_way(node, old)


def _list_retiring(node: Node) -> list[DriveId]:
    """Returns the drives that the node still has although they were replaced or retired."""
    return [drive for drive in node.slots.by_id if is_retiring(node.layout, drive)]


def _find_displaced_successor(core: Core) -> NodeId | None:
    """Returns this node's successor if it is down, and this node runs at its address."""
    successor = core.layout.successors.get(core.me)
    if successor is None or core.is_up(successor):
        return None
    return successor if core.addresses.address_of(successor) == core.addresses.own else None


def _find_displaced_drives(node: Node) -> dict[DriveId, DriveId]:
    """Maps each replaced drive that is in service at the path of its unfinished replacement to that replacement."""
    drives = node.slots.by_id
    return {
        old: new
        for old in _list_retiring(node)
        if drives[old].state in ANSWERING
        for new, drive in drives.items()
        if drive.state not in ANSWERING
        and str(drive.root) == str(drives[old].root)
        and is_taking_over(node.layout, old, new)
    }


async def _take_back(node: Node, old: DriveId, new: DriveId) -> None:
    """Reverses the replacement of a drive. Raises ClusterError."""
    returned = node.slots.by_id.get(old)
    if returned is not None and returned.state in ANSWERING:
        change = partial(reverse_replacement, old=old, new=new)
        await node.core.agreement.propose(node.registers, change)
        node.core.runtime.emit(DriveTakenBack(str(returned.root), old))


async def _release_if_in_the_way(node: Node, old: DriveId) -> None:
    """Removes a replaced drive for good if a rebuild can end only when the replaced drives can never vote again.

    A rebuild that also waits for any other drive is no reason, because the return of this one may save it. Raises
    ConfigError.
    """
    core = node.core
    layout = node.layout
    down = core.layout_drives.find_down()
    if old not in down:
        return
    refs = layout.all_drives()
    answering = {ref.drive for ref in refs} - down
    replaced = {
        ref.drive for ref in refs if is_retiring(layout, ref.drive) and core.is_up(ref.node)
    }
    # The nodes of the other replaced drives come to the same conclusion.
    gone = core.layout_drives.find_dropped() | (replaced & down)
    if is_in_the_way(layout, old, answering, gone):
        await node.node_drives.remove(old)

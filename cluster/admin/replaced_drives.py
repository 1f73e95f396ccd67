"""Decides what becomes of a node's replaced drives before their rebuild has ended (I40).

Such a drive stays in its node's list, so that it is opened if its disk returns, and then serves the shards that its
replacement still lacks. `NodeDrives.remove_retired` removes it when no position names it any more.
"""

from contextlib import suppress
from functools import partial

import msgspec

from cluster.base.errors import ClusterError
from cluster.base.ids import DriveId
from cluster.drives.drive import ANSWERING
from cluster.node.running import Node
from cluster.topology.changes.drive_list import is_retiring, is_taking_over, reverse_replacement
from cluster.topology.changes.stalls import is_in_the_way


class DriveTakenBack(msgspec.Struct, frozen=True):
    """Event: a replaced drive has returned at the path of its unfinished replacement, and keeps its place."""

    path: str
    drive: DriveId


async def check_replaced_drives(node: Node) -> None:
    """Takes back or releases the drives that the node still has although they were replaced or retired."""
    for old in [drive for drive in node.slots.by_id if is_retiring(node.layout, drive)]:
        with suppress(ClusterError):  # without a quorum, the next check tries again
            await _take_back(node, old)
            await _release_if_in_the_way(node, old)


async def _take_back(node: Node, old: DriveId) -> None:
    """Reverses the replacement of a drive that is in service at the path of its replacement. Raises ClusterError."""
    returned = node.slots.by_id.get(old)
    if returned is None or returned.state not in ANSWERING:
        return
    for new, drive in node.slots.by_id.items():
        is_displaced = drive.state not in ANSWERING and str(drive.root) == str(returned.root)
        if is_displaced and is_taking_over(node.layout, old, new):
            change = partial(reverse_replacement, old=old, new=new)
            await node.core.agreement.propose(node.registers, change)
            node.core.runtime.emit(DriveTakenBack(str(returned.root), old))
            return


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

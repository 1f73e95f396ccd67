"""Releases the replaced drives that hold up a rebuild (I40).

A replaced drive stays in its node's list, so that it is opened if its disk returns, and then serves the shards that its
replacement still lacks. `NodeDrives.follow_layout` removes it when no position names it any more. Some rebuilds can
end only when it is certain that the drive never votes again, and it is then removed earlier.
"""

from contextlib import suppress

import trio

from cluster.base.activity import ActivityWatch
from cluster.base.errors import ClusterError
from cluster.base.ids import DriveId
from cluster.node.running import Node
from cluster.topology.changes.drive_list import is_retiring
from cluster.topology.changes.stalls import is_in_the_way

_CHECK_SECONDS = 5.0


async def release_replaced_drives(node: Node) -> None:
    """Removes each replaced or retired drive of this node that is in the way of a rebuild, until cancelled."""
    watch = ActivityWatch(node.core.activity)
    while True:
        await trio.sleep(_CHECK_SECONDS)
        retiring = [drive for drive in node.slots.by_id if is_retiring(node.layout, drive)]
        for old in retiring:
            with suppress(ClusterError):  # the next check tries again
                await _release_if_in_the_way(node, old)
        await watch.rest()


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

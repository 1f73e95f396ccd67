"""Decides when a drive has been out of service for so long that it is rebuilt on the others. Pure.

A node that does not respond is likely to return with all its drives, and there is more to rebuild, so it gets more time
than a drive that its own node reports as out of service. Time during which a partition of the drive has no quorum does
not count. Drives that fail together have a common cause, and when that is fixed, the first nodes to return must not
rebuild the others.
"""

from collections.abc import Collection, Mapping

import attrs

from cluster.base.ids import DriveId, NodeId
from cluster.healing.settings import HealingSettings
from cluster.layout.document import Layout
from cluster.layout.members import DriveEntry
from cluster.layout.quorum import Quorum
from cluster.topology.changes.drive_list import usable_drives

_LEAVING_SECONDS = 15.0  # the much shorter wait for a drive that is being retired anyway


@attrs.define
class Absences:
    """How long each drive has been continuously out of service. Times are in seconds on any one clock."""

    _since: dict[DriveId, float] = attrs.field(factory=dict)

    def update(self, layout: Layout, down: Collection[DriveId], now: float) -> dict[DriveId, float]:
        """Records which drives are down, and returns for how many seconds each has been.

        The drives of a partition that has no quorum are left out, and their time starts again.
        """
        if not down:
            self._since = {}
            return {}
        counted = set(down)
        for partition in layout.representatives:
            drives = [
                position.drive for position in partition.positions if position.recovery != "lost"
            ]
            needed = min(len(drives), Quorum(len(partition.positions)).accept)
            if sum(drive not in down for drive in drives) < needed:
                counted.difference_update(drives)
        self._since = {drive: self._since.get(drive, now) for drive in counted}
        return {drive: now - since for drive, since in self._since.items()}


def find_replaced(
    layout: Layout, absent_nodes: Collection[NodeId], down: Collection[DriveId]
) -> list[NodeId]:
    """Returns the absent nodes whose successors are ready for their data (I40)."""
    ready = {entry.node for entry in usable_drives(layout) if entry.drive not in down}
    return [old for old, new in layout.successors.items() if old in absent_nodes and new in ready]


def find_overdue(
    layout: Layout,
    absences: Mapping[DriveId, float],
    absent_nodes: Collection[NodeId],
    spared_nodes: Collection[NodeId],
    settings: HealingSettings,
    replaced: Collection[NodeId] = (),
) -> list[DriveId]:
    """Returns the usable drives that have been away so long that they should be marked as failed.

    `absences` has the seconds for which each drive has been down. The `spared_nodes` have announced their maintenance.
    There is no wait for a drive that was given up, whose node is revoked, or that is down on a `replaced` node.
    """
    given_up = layout.given_up

    def is_overdue(entry: DriveEntry) -> bool:
        if entry.node in layout.revoked or (entry.node in replaced and entry.drive in absences):
            return True
        is_absent = entry.node in absent_nodes
        limit = settings.rebuild_node_seconds if is_absent else settings.rebuild_drive_seconds
        return entry.node not in spared_nodes and absences.get(entry.drive, -1) >= limit

    return [
        entry.drive
        for entry in usable_drives(layout)
        if entry.drive in given_up or is_overdue(entry)
    ]


def find_copying(layout: Layout, replaced: Collection[NodeId]) -> set[DriveId]:
    """Returns the replacements that do not vote yet, unless they were given up or their node is revoked or `replaced`.

    Writes store shards on such a drive. If it loses its position, the layout does not keep it as the previous drive, so
    it deletes these shards when it returns.
    """
    abandoned_nodes = {*layout.revoked, *replaced}
    copying = {
        position.drive
        for partition in layout.representatives
        for position in partition.positions[: partition.readers]
        if not (position.voting or position.recovery or position.node in abandoned_nodes)
    }
    return copying - layout.given_up


def find_dead(
    layout: Layout,
    absences: Mapping[DriveId, float],
    dropped: Collection[DriveId],
    replaced: Collection[NodeId],
) -> set[DriveId]:
    """Returns the drives whose positions are rebuilt from the others, instead of being handed over.

    These are the drives that their nodes have `dropped`, those given up in a forced recovery, and the failed or
    retiring ones that cannot hand anything over, because they are down or their node is revoked or `replaced`.
    """
    usable = {entry.drive for entry in usable_drives(layout)}
    gone = {
        entry.drive for entry in layout.drives if entry.node in {*layout.revoked, *replaced}
    } - usable
    left_while_down = {
        drive
        for drive, seconds in absences.items()
        if drive not in usable and seconds >= _LEAVING_SECONDS
    }
    return {*dropped, *layout.given_up, *gone} | left_while_down

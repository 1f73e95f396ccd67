"""Decides whose place a node with lost volumes may take (I40, ADR 112). Pure.

A node's promises and votes are on its drives. One that has lost them all therefore joins under a new id, as the
successor of the member that it was. The rebalancer then rebuilds that member's drives, and removes it.
"""

from collections.abc import Collection, Sequence
from pathlib import Path

from cluster.base.errors import ConfigError
from cluster.base.ids import NodeId
from cluster.drive_lifecycle.mount_depths import MountDepths, describe_unmounted, select_depths
from cluster.layout.document import Layout
from cluster.layout.levels import FOURTH_LEVEL
from cluster.layout.members import EXCLUDED, REMOVED, NodeEntry
from cluster.layout.names import name_of


def choose_predecessor(
    layout: Layout, running: Collection[NodeId], name: str, address: str
) -> NodeEntry | None:
    """Returns the member that an empty node replaces, or None if it is an additional node.

    That is the member with its name, unless it is `running`. Names need not be unique, so among several the address
    must match, too.
    """
    if layout.feature_level < FOURTH_LEVEL:
        return None
    members = set(layout.members) - layout.successors.keys()
    named = [entry for entry in layout.nodes if entry.name == name and entry.node in members]
    if len(named) > 1:
        named = [entry for entry in named if entry.address == address]
    return named[-1] if named and named[-1].node not in running else None


def check_mounted(predecessor: NodeEntry, paths: Sequence[Path], depths: MountDepths) -> None:
    """Raises ConfigError if one of the empty directories may only lack a disk that the predecessor had there."""
    before = predecessor.mount_depths
    reused = [path for path in paths if select_depths(before, [path])]
    if problem := describe_unmounted(reused if before else paths, before, depths):
        raise ConfigError(problem)


def describe_usurpation(layout: Layout, running: Collection[NodeId], node: NodeId) -> str:
    """Returns why a process with only the drives or only the state directory of `node` is not that member, or ""."""
    if node not in layout.members:
        return EXCLUDED if node in layout.given_up_nodes else REMOVED
    if node in running:
        return (
            f"node {name_of(layout, node)} is running, so this one was started on a copy of its volumes. If it is to "
            "replace the original, stop that for good first. To add a node, give it empty volumes"
        )
    return ""

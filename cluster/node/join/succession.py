"""Decides whose place a node with lost volumes may take (I40, ADR 112). Pure.

A node's promises and votes are on its drives. One that has lost them all therefore joins under a new id, as the
successor of the member that it was. The rebalancer then rebuilds that member's drives, and removes it.

A misspelt path and an unmounted disk look like lost volumes, too. An empty node that resembles an absent member is
therefore refused, unless the operator has asked for the replacement and everything else is as that member had it. The
member that admits the node then checks that no object needs the old drives (cluster.node.join.member).
"""

from collections.abc import Collection, Sequence
from typing import Literal

import attrs

from cluster.base.ids import NodeId
from cluster.drive_lifecycle.mount_depths import MountDepths, describe_unmounted, find_unrecorded
from cluster.layout.document import Layout
from cluster.layout.members import EXCLUDED, REMOVED, NodeEntry
from cluster.layout.names import name_of
from cluster.state.locations import DriveLocation, only_directories

JOIN_AS_NEW = (
    "run `storectl node token` on another node, start this one with that token in STORECTL_JOIN_TOKEN, and then "
    "retire and remove the member as `storectl cluster status` describes"
)


@attrs.frozen(kw_only=True)
class EmptyNode:
    """A starting node that has the cluster secret, and no drive at any of its `locations`."""

    name: str
    address: str
    locations: Sequence[DriveLocation]
    depths: MountDepths
    replace_volumes: Literal["mounted", "empty", "never"]  # the setting


@attrs.frozen
class Permitted:
    """The verdict that a starting node may take the step that was judged."""


@attrs.frozen
class Denied:
    """The verdict that it must not. `reason` tells the operator why, and names the way out."""

    reason: str


type Verdict = Permitted | Denied


def find_predecessor(
    layout: Layout, running: Collection[NodeId], node: EmptyNode
) -> NodeEntry | None:
    """Returns the absent member that an empty node may have been, or None if it is an additional node.

    That is the member at its address, or else the only one with its name. Names need not be unique.
    """
    members = set(layout.members) - layout.successors.keys()
    entries = [entry for entry in layout.nodes if entry.node in members]
    matches = [entry for entry in entries if entry.address == node.address]
    named = [entry for entry in entries if entry.name == node.name]
    if not matches and len(named) == 1:
        matches = named
    if not matches or any(entry.node in running for entry in matches):
        return None
    return matches[-1]


def judge_succession(predecessor: NodeEntry, node: EmptyNode) -> Verdict:
    """Decides whether the name, the address, the volumes and the setting of an empty node let it succeed a member."""
    member = f"the member {predecessor.name} at {predecessor.address}"
    recorded = predecessor.mount_depths  # empty if the member has not recorded them
    if (predecessor.name, predecessor.address) != (node.name, node.address):
        return Denied(
            f"this node has no drives, and shares its name or its address with {member}, which does not answer. If it "
            "is that member, mount its disks, and check its paths and its name. If it is an additional node, give it "
            "a name, an address and a state directory of its own. If the disks of that member are lost for good, "
            f"{JOIN_AS_NEW}"
        )
    if unrecorded := find_unrecorded(node.locations, recorded):
        known = f"had its drives at {', '.join(recorded)}" if recorded else "has recorded no paths"
        return Denied(
            f"there is no drive at {', '.join(map(str, unrecorded))}, and {member} {known}: check the paths, and "
            f"mount the disks. If they are lost for good, {JOIN_AS_NEW}"
        )
    if node.replace_volumes == "empty":
        return Permitted()
    if problem := describe_unmounted(only_directories(node.locations), recorded, node.depths):
        return Denied(
            f"{problem}. If the disks are lost for good, and the directories are to be used as they are, start the "
            "node once with STORECTL_NODE_REPLACE_VOLUMES=empty"
        )
    if node.replace_volumes == "mounted":
        return Permitted()
    return Denied(
        f"all drives of {member} are empty: mount its disks. If they are lost for good, start the node once with "
        "STORECTL_NODE_REPLACE_VOLUMES=mounted, which rebuilds its data in these directories"
    )


def judge_identity(layout: Layout, running: Collection[NodeId], node: NodeId) -> Verdict:
    """Decides whether a process with only the drives or only the state directory of `node` may act as that member."""
    if node not in layout.members:
        return Denied(EXCLUDED if node in layout.given_up_nodes else REMOVED)
    if node in running:
        return Denied(
            f"node {name_of(layout, node)} is running, so this one was started on a copy of its volumes. If it is to "
            "replace the original, stop that for good first. To add a node, give it empty volumes"
        )
    return Permitted()

"""Layout changes that add, update and remove nodes, and that raise the feature level."""

from collections.abc import Collection
from typing import Literal

from msgspec.structs import replace

from cluster.base.ids import NodeId
from cluster.layout.document import Layout
from cluster.layout.levels import FeatureLevelError
from cluster.layout.members import EXCLUDED, REMOVED, NodeEntry
from cluster.layout.names import name_of
from cluster.topology.changes.positions import next_epoch
from cluster.topology.changes.refusals import (
    DriveInUseError,
    NotInLayoutError,
    StillInUseError,
    WrongStepError,
)


def set_node_state(layout: Layout, node: NodeId, state: Literal["active", "draining"]) -> Layout:
    """Starts or stops draining a node. Raises NotInLayoutError, or WrongStepError if it is already in that state."""
    if _find_entry(layout, node).state == state:
        raise WrongStepError(
            f"node {name_of(layout, node)} is {state} already: there is nothing to do"
        )
    return change_node(layout, node, state=state)


def require_imported(layout: Layout) -> None:
    """Raises StillInUseError while some objects are only in the files of MinIO, which no change of the layout moves."""
    if layout.import_stage:
        raise StillInUseError(
            "some objects of this store are only in MinIO's files: move them with `storectl node remove-minio-files` "
            "before you add a node or retire a drive"
        )


def add_node(layout: Layout, node: NodeEntry) -> Layout:
    """Adds a node without drives.

    Raises:
        DriveInUseError: Its id is already a member, or was excluded.
        FeatureLevelError: Its version is too old for the cluster.
        StillInUseError: Some objects are in files that only the present node can read.
    """
    require_imported(layout)
    if node.supported_level < layout.feature_level:
        raise FeatureLevelError(
            f"the cluster is at feature level {layout.feature_level}, but storectl {node.version} supports only level "
            f"{node.supported_level}: install the version that the other nodes run"
        )
    if node.node in layout.excluded:
        raise DriveInUseError(REMOVED if node.node in layout.revoked else EXCLUDED)
    if any(node.node == known.node for known in layout.nodes):
        raise DriveInUseError(f"node {node.node} is a member already: remove it first")
    return next_epoch(layout, nodes=(*layout.nodes, node))


def add_successor(layout: Layout, node: NodeEntry, predecessor: NodeId) -> Layout:
    """Adds a node in the place of a member, and of those that this member was still replacing.

    Raises as `add_node` does, or NotInLayoutError if the predecessor is unknown.
    """
    added = add_node(layout, replace(node, mounts=_find_entry(layout, predecessor).mounts))
    nodes = (
        replace(entry, successor=node.node)
        if predecessor in {entry.node, entry.successor}
        else entry
        for entry in added.nodes
    )
    return replace(added, nodes=tuple(nodes))


def change_node(layout: Layout, /, node: NodeId, **fields: object) -> Layout:
    """Replaces the given fields of a node's entry. Raises NotInLayoutError for an unknown node."""
    before = _find_entry(layout, node)
    former = layout.former_authorities
    changed = replace(before, **fields)
    if before.authority not in {b"", changed.authority, *former}:
        former += (before.authority,)
    nodes = tuple(changed if known.node == node else known for known in layout.nodes)
    return next_epoch(layout, nodes=nodes, former_authorities=former)


def raise_feature_level(layout: Layout, level: int, without: Collection[NodeId] = ()) -> Layout:
    """Raises the feature level. Raises WrongStepError if `level` is not higher, or if a member does not support it.

    The nodes in `without` need not support it. Such a node stops as soon as it learns of the new layout.
    """
    if level <= layout.feature_level:
        raise WrongStepError(
            f"the cluster is at feature level {layout.feature_level} already, and the level never falls"
        )
    for entry in layout.nodes:
        if entry.supported_level < level and entry.node not in (*layout.excluded, *without):
            raise WrongStepError(
                f"node {name_of(layout, entry.node)} runs storectl {entry.version}, which does not support feature "
                f"level {level}: upgrade that node first"
            )
    return next_epoch(layout, feature_level=level)


def remove_node(layout: Layout, node: NodeId) -> Layout:
    """Removes a node, whose drives must then be formatted before they can be reused.

    Raises:
        NotInLayoutError: There is no such node.
        StillInUseError: The layout still uses drives of the node.
    """
    name = name_of(layout, _find_entry(layout, node).node)
    if is_in_use(layout, node):
        raise StillInUseError(
            f"node {name} still holds data: move it to other nodes with `storectl node retire {name}`, and wait "
            f"until that is complete. If it was stolen, `storectl node revoke {name}` shuts it out at once"
        )
    return next_epoch(
        layout,
        nodes=tuple(known for known in layout.nodes if known.node != node),
        drives=tuple(entry for entry in layout.drives if entry.node != node),
    )


def is_in_use(layout: Layout, node: NodeId) -> bool:
    """Returns whether a node still holds a position or a system drive, or is about to."""
    return any(ref.node == node for ref in layout.all_drives())


def _find_entry(layout: Layout, node: NodeId) -> NodeEntry:
    for entry in layout.nodes:
        if entry.node == node:
            return entry
    raise NotInLayoutError(f"no node {node}: `node list` shows the nodes")

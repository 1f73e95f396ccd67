"""Warns of the drives and links that writes leave out because they are far slower than the others. Pure."""

from collections import defaultdict
from collections.abc import Collection, Iterator, Sequence

from cluster.base.ids import DriveId, NodeId
from cluster.drives.drive import STAGING, DriveStatus
from cluster.layout.document import Layout
from cluster.layout.names import node_names

_EFFECT = "so new objects are stored without it, and have less redundancy until they are repaired"


def warn_of_slow_drives(
    layout: Layout, drives: Sequence[DriveStatus], slow: Collection[DriveId]
) -> Iterator[str]:
    """Yields a warning for each slow drive in service, or a single one for a node all of whose drives are slow."""
    names = node_names(layout.nodes)
    hosts = {ref.drive: ref.node for ref in layout.holders}
    by_node = defaultdict[NodeId, list[DriveStatus]](list)
    for drive in drives:
        if drive.drive in hosts and drive.state in STAGING:
            by_node[hosts[drive.drive]].append(drive)
    for node, own in by_node.items():
        if all(drive.drive in slow for drive in own):
            yield (
                f"node {names[node]}, or the link to it, is far slower than the others, {_EFFECT}. Check its "
                "network, its CPU and its disks"
            )
            continue
        for drive in own:
            if drive.drive in slow:
                name = drive.drive.hex()[:8]
                path = f" ({drive.path})" if "/" in drive.path else ""  # unknown without an answer
                yield (
                    f"drive {name}{path} of node {names[node]} is far slower than the others, {_EFFECT}. "
                    f"Check its disk, and if it stays slow, run `storectl drive retire {name}`"
                )

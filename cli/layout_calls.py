"""Admin calls about the layout: what it is, what free drives would make, and how it came to be."""

from collections.abc import Mapping
from typing import Any

from cli.access_calls import AdminCall, Arguments
from cluster.layout.document import ErasureSet, Layout
from cluster.layout.names import NodeNames, node_names
from cluster.node import Node
from cluster.topology.growth import Growth


async def _show(node: Node, _: Arguments) -> Any:
    layout = node.layout
    pools = {set_id: pool.name for pool in layout.all_pools for set_id in pool.sets}
    names = node_names(layout.nodes)
    changing = layout.system_next or layout.system_previous
    return {
        "cluster": layout.cluster.hex(),
        "epoch": layout.epoch,
        "code": f"{layout.k}+{layout.m}",
        "sets": [
            _set(erasure_set, pools[erasure_set.set_id], names) for erasure_set in layout.sets
        ],
        "system": [
            {"drive": ref.drive.hex(), "node": ref.node, "node_name": names[ref.node]}
            for ref in layout.system_drives
        ],
        "is_system_changing": bool(changing),
        "free_drives": _free(node, layout, names),
    }


def _set(erasure_set: ErasureSet, pool: str, names: NodeNames) -> dict[str, Any]:
    positions = [
        {
            "drive": position.drive.hex(), "node": position.node, "node_name": names[position.node],
            "votes": position.voting, "is_complete": position.data_complete,
        }
        for position in erasure_set.positions
    ]  # fmt: skip
    return {"set": erasure_set.set_id, "pool": pool, "positions": positions}


def _free(node: Node, layout: Layout, names: NodeNames) -> list[dict[str, Any]]:
    """Of every member; None: it does not answer, and nobody knows."""
    free = node.core.layout_drives.free_drives()
    silent = {peer.peer for peer in node.core.peers.known() if not peer.is_up}
    return [
        {
            "node": entry.node,
            "node_name": names[entry.node],
            "drives": None
            if entry.node in silent
            else [drive.hex() for drive in free.get(entry.node, ())],
        }
        for entry in layout.nodes
    ]


async def _plan(node: Node, _: Arguments) -> Any:
    return _growth(node, await node.core.healing.growth.plan())


async def _apply(node: Node, _: Arguments) -> Any:
    return _growth(node, await node.core.healing.growth.apply())


def _growth(node: Node, growth: Growth) -> dict[str, Any]:
    silent = [peer.name for peer in node.core.peers.known() if not peer.is_up]
    return {
        "epoch": node.layout.epoch,
        "sets": growth.sets,
        "drives": [
            {"node": member, "drives": [drive.hex() for drive in drives]}
            for member, drives in growth.drives_of.items()
        ],
        "spare_drives": growth.spare,
        "lacking": growth.lacking,
        "silent_nodes": sorted(silent),
    }


async def _history(node: Node, _: Arguments) -> Any:
    return [
        {"epoch": change.epoch, "at_ms": change.at_ms, "change": change.text}
        for change in node.layout.history
    ]


LAYOUT_CALLS: Mapping[tuple[str, bytes], AdminCall] = {
    ("GET", b"/layout"): _show,
    ("GET", b"/layout/plan"): _plan,
    ("GET", b"/layout/history"): _history,
    ("POST", b"/layout/apply"): _apply,
}

"""Admin calls about the layout: what it is, what free drives would make, and how it came to be."""

from collections.abc import Mapping, Sequence
from functools import partial
from typing import Any

from cli.access_calls import AdminCall, Arguments
from cluster.base.errors import ConfigError, NotFoundError
from cluster.erasure.profile import Profile, parse_profile
from cluster.layout.document import ErasureSet, Layout
from cluster.layout.names import NodeNames, node_names
from cluster.node.running import Node
from cluster.topology.changes.unused_sets import remove_sets
from cluster.topology.growth import Growth, set_auto_grow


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
            _set(layout, erasure_set, pools[erasure_set.set_id], names)
            for erasure_set in layout.sets
        ],
        "system": [
            {"drive": ref.drive.hex(), "node": ref.node, "node_name": names[ref.node]}
            for ref in layout.system_drives
        ],
        "is_system_changing": bool(changing),
        "auto_grow": layout.auto_grow,
        "free_drives": _free(node, layout, names),
    }


def _set(layout: Layout, erasure_set: ErasureSet, pool: str, names: NodeNames) -> dict[str, Any]:
    positions = [
        {
            "drive": position.drive.hex(), "node": position.node, "node_name": names[position.node],
            "votes": position.voting, "is_complete": position.data_complete,
        }
        for position in erasure_set.positions
    ]  # fmt: skip
    return {
        "set": erasure_set.set_id, "pool": pool, "code": str(layout.code_of(erasure_set.set_id)),
        "is_used": erasure_set.is_used, "positions": positions,
    }  # fmt: skip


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


async def _plan(node: Node, arguments: Arguments) -> Any:
    await node.core.peers.refresh_drives()
    return _growth(node, await node.core.healing.growth.plan(_profile(arguments)))


async def _apply(node: Node, arguments: Arguments) -> Any:
    await node.core.peers.refresh_drives()
    return _growth(node, await node.core.healing.growth.apply(_profile(arguments)))


def _profile(arguments: Arguments) -> Profile | None:
    return parse_profile(arguments["erasure"]) if arguments.get("erasure") else None


async def _auto(node: Node, arguments: Arguments) -> Any:
    is_on, core = arguments.get("auto") == "on", node.core
    if (await core.agreement.refresh(core.table)).auto_grow != is_on:
        await core.agreement.propose(core.table, partial(set_auto_grow, is_on=is_on))
    return {"auto_grow": is_on}


async def _remove(node: Node, arguments: Arguments) -> Any:
    set_ids = _find_sets(node.layout, arguments.get("names", "").split())
    change = partial(remove_sets, set_ids=set_ids)
    layout = await node.core.agreement.propose(node.core.table, change)
    return {"epoch": layout.epoch, "removed": set_ids}


def _find_sets(layout: Layout, names: Sequence[str]) -> list[int]:
    """Finds the sets that these numbers and names of pools stand for. Raises NotFoundError, ConfigError."""
    known = {str(one.set_id): (one.set_id,) for one in layout.sets}
    pools = {pool.name: pool.sets for pool in layout.all_pools}
    found: set[int] = set()
    for name in names:
        if name not in known and name not in pools:
            raise NotFoundError("set", f"{name} (`storectl layout show` lists the sets and pools)")
        found.update(known.get(name) or pools[name])
    if not found:
        raise ConfigError("name a set or a pool: `storectl layout show` lists them")
    return sorted(found)


def _growth(node: Node, growth: Growth) -> dict[str, Any]:
    silent = [peer.name for peer in node.core.peers.known() if not peer.is_up]
    return {
        "epoch": node.layout.epoch,
        "sets": growth.sets,
        "code": str(growth.profile),
        "is_default_code": growth.profile == Profile(node.layout.k, node.layout.m),
        "waits_because": node.core.healing.growth.find_obstacle(),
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
    ("POST", b"/layout/auto"): _auto,
    ("POST", b"/layout/remove"): _remove,
}

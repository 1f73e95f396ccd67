"""Answers operators' questions to a running node, as plain data for JSON. The command line transports it."""

from collections.abc import Collection, Sequence
from typing import Any

import msgspec
import trio
from msgspec.structs import astuple

from cluster.admin.outage_warnings import list_outage_warnings
from cluster.admin.unreadable import find_unreadable
from cluster.base.errors import NotFoundError, StorageFullError, UnavailableError
from cluster.base.ids import DriveId, NodeId
from cluster.drives.drive import (
    FULL,
    STAGING,
    VOTING,
    Drive,
    DriveError,
    DriveState,
    DriveStatus,
)
from cluster.layout.document import EXCLUDED, REMOVED, Code, ErasureSet, NodeEntry
from cluster.layout.names import name_of, node_names
from cluster.layout.placement import home_set
from cluster.layout.quorum import data_shards
from cluster.metadata.table import RegisterRef
from cluster.node.recovery_advice import list_recovery_warnings
from cluster.node.running import Node
from cluster.node.space_warnings import list_space_warnings
from cluster.register.keys import object_row
from cluster.register.records import Part, Version, decode_parts
from cluster.topology.remaining import RemainingTolerance, remaining_tolerance
from cluster.transport.base import Traffic
from cluster.transport.links import LinkStatus

_SEARCH_SECONDS = 3.0  # for unreadable objects; `heal status` searches longer


async def describe_cluster(node: Node) -> dict[str, Any]:
    """The state of drives and sets, the losses that the cluster still tolerates as far as known, and warnings.

    None: unknown.
    """
    layout = node.layout
    drives = await node.core.drive_statuses()
    is_ready, why = await node.ready()
    at = {ref.drive: ref.node for ref in layout.all_drives()}
    debts = [None if drive.holds_hints else drive.heal_debt for drive in drives]
    sets = [_describe_set(node, erasure_set, drives) for erasure_set in layout.sets]
    remaining = remaining_tolerance(
        layout, drives, can_read=node.waits is None, can_write=all(one["can_write"] for one in sets)
    )
    return {
        "cluster": layout.cluster.hex(),
        "epoch": layout.epoch,
        "code": ", ".join(dict.fromkeys(one["code"] for one in sets)),
        "codec": layout.codec,
        "ready": is_ready,
        "reason": why,
        "has_quorum": not node.core.describe_lost_quorum(),
        "tolerates": _describe_remaining(remaining),
        "unreadable": await _describe_unreadable(node, remaining),
        "nodes": describe_nodes(node),
        "sets": sets,
        "drives": [_describe_drive(node, drive, at.get(drive.drive)) for drive in drives],
        "heal_debt": None if None in debts else sum(debt or 0 for debt in debts),
        "scrub": describe_scrub(node, drives),
        "warnings": _list_warnings(node, drives, sets),
    }


async def _describe_unreadable(node: Node, remaining: RemainingTolerance) -> dict[str, Any]:
    """How many objects are known to have too few shards now, and whether there may be more."""
    if remaining.read_drives is not None:  # enough drives lack nothing, or too few answer at all
        return {"objects": 0, "may_be_more": remaining.read_drives < 0}
    found, is_complete = await find_unreadable(node.core, _SEARCH_SECONDS)
    return {"objects": len(found), "may_be_more": not is_complete}


def describe_scrub(node: Node, drives: Sequence[DriveStatus]) -> dict[str, Any]:
    """How far the check of all data on the drives of the layout is. Times are ms since 1970; None: unknown."""
    placed = {ref.drive for ref in node.layout.all_drives()}
    scrubs = [drive.scrub for drive in drives if drive.drive in placed]
    known = [scrub for scrub in scrubs if scrub is not None]
    since = [scrub.checked_ms if scrub is not None else None for scrub in scrubs]
    ends = [scrub.end_ms for scrub in known if scrub.end_ms is not None]
    return {
        "now_ms": node.core.runtime.wall_ms(),
        "checked_ms": min((ms for ms in since if ms is not None), default=None) if None not in since else None,
        "share": min((scrub.share for scrub in known), default=None),
        "end_ms": max(ends, default=None),
        "flaws": sum(scrub.flaws for scrub in known),
    }  # fmt: skip


def describe_nodes(node: Node) -> list[dict[str, Any]]:
    """The members of the cluster as this node sees them. It asks none of them, so it waits for none."""
    names = node_names(node.layout.nodes)
    return [_describe_node(node, entry, names[entry.node]) for entry in node.layout.nodes]


def _describe_node(node: Node, entry: NodeEntry, name: str) -> dict[str, Any]:
    is_asked = entry.node == node.core.me
    peer = None if is_asked else node.core.peers.node(entry.node)
    links = node.member.transport.statuses() if node.member is not None else ()
    return {
        "node": entry.node,
        "name": name,
        "address": entry.address,
        "machine": entry.machine,
        "drives": len(node.drives if peer is None else peer.drives),
        "is_asked": is_asked,
        "is_excluded": entry.node in node.layout.excluded,
        "is_up": peer is None or peer.is_up,
        "in_maintenance": node.store.context.stop_notices.is_in_maintenance(
            entry.node, trio.current_time()
        ),
        "reason": "" if peer is None else peer.reason,
        "connected_over": _describe_links([link for link in links if link.peer == entry.node]),
        "clock_ahead_ms": None if is_asked else node.core.clock_watch.ahead_ms(entry.node),
    }


def _describe_links(links: Sequence[LinkStatus]) -> dict[str, str]:
    """What each kind of traffic runs over. Of two connections for one kind the first is used, and the other ends."""
    used = {link.traffic: link.medium for link in reversed(links)}
    return {traffic.value: used[traffic].value for traffic in Traffic if traffic in used}


def _describe_set(
    node: Node, erasure_set: ErasureSet, drives: Sequence[DriveStatus]
) -> dict[str, Any]:
    members = {position.drive for position in erasure_set.positions}
    refusal, is_full = _find_refusal(node, erasure_set.set_id)
    counts = remaining_tolerance(
        node.layout,
        drives,
        set_id=erasure_set.set_id,
        can_read=node.waits is None,
        can_write=not refusal,
    )
    return {
        "set": erasure_set.set_id,
        "code": str(node.layout.code_of(erasure_set.set_id)),
        "drives": len(members),
        "voting": sum(drive.drive in members and drive.state in VOTING for drive in drives),
        "can_write": not refusal,
        "is_full": is_full,
        "room_for_bytes": _largest_object(
            node.layout.code_of(erasure_set.set_id), members, drives, erasure_set.lost
        ),
        "refusal": refusal,
        "tolerates": _describe_remaining(counts),
    }


def _find_refusal(node: Node, set_id: int) -> tuple[str, bool]:
    """Why a PUT to this set would be refused now, and whether that is for lack of space; empty: it would not."""
    if node.waits is not None:
        return node.waits.reason, False
    try:
        node.store.check_put(set_id)
    except StorageFullError as error:
        return str(error), True
    except UnavailableError as error:
        return str(error), False
    return "", False


def _largest_object(
    code: Code, members: Collection[DriveId], drives: Sequence[DriveStatus], lost: int
) -> int:
    """Bytes of the largest object that the set can store now."""
    rooms = sorted(
        drive.usage.room
        for drive in drives
        if drive.drive in members and drive.state in STAGING and drive.usage is not None
    )
    full = sum(drive.drive in members and drive.state in FULL for drive in drives)
    sizes = (  # each drive that is too small for its shard counts as full
        room
        * (data_shards(code.k, code.m, live=len(rooms) - small, full=full + small, lost=lost) or 0)
        for small, room in enumerate(rooms)
    )
    return max(sizes, default=0)


def _describe_remaining(counts: RemainingTolerance) -> dict[str, int | None]:
    return {"drives": counts.drives, "nodes": counts.nodes, **msgspec.structs.asdict(counts)}


def _describe_drive(node: Node, status: DriveStatus, place: NodeId | None) -> dict[str, Any]:
    """`place`: the node that the layout names for the drive; None: it is a drive of this node without a place."""
    usage, is_free = status.usage, place is None
    return {
        "drive": status.drive.hex(),
        "node": node.core.me if is_free else place,
        "node_name": name_of(node.layout, node.core.me if place is None else place),
        "path": status.path,
        "set": None if is_free else status.set_id,
        "position": None if is_free else status.position,
        "state": "free"
        if is_free and status.state is DriveState.REBUILDING
        else status.state.value,
        "reason": status.reason,
        "total_bytes": usage.total if usage is not None and usage.total else None,
        "free_bytes": usage.free if usage is not None and usage.total else None,
        "heal_debt": status.heal_debt,
    }


def _list_warnings(
    node: Node, drives: Sequence[DriveStatus], sets: Sequence[dict[str, Any]]
) -> list[str]:
    # A former member sees all others as down, and any advice about that would be wrong.
    if node.core.excluded.is_set():
        return [EXCLUDED]
    if node.is_removed:
        return [REMOVED]
    warnings = [*node.core.clock_watch.problems().values()]
    warnings += list_outage_warnings(node.core, drives)
    warnings += [
        f"set {one['set']} is out of space, so a PUT gets 507: {one['refusal']}"
        for one in sets
        if one["is_full"]
    ]
    warnings += list_space_warnings(node.layout, drives)
    orders = node.core.upkeep.switch.orders
    if orders is not None and orders.is_paused:
        warnings.append("repair and scrubbing are paused: `storectl heal resume` resumes them")
    warnings += [f"{found.path}: {found.detail}" for found in node.plan.left_out]
    if node.waits is not None:
        warnings.append(node.waits.reason)
    warnings += list_recovery_warnings(node.layout, node.core.describe_lost_quorum())
    if any(node.layout.code_of(one.set_id).m == 0 for one in node.layout.sets):
        warnings.append("this layout has no parity: a lost drive is lost data")
    elif len({node.layout.machines[entry.node] for entry in node.layout.nodes}) == 1:
        warnings.append("all drives are on one node: the store is down while this machine is")
    return list(dict.fromkeys(warnings))


async def inspect_object(node: Node, bucket_name: str, key: str) -> dict[str, Any]:
    """The record of a key, and the place and state of each shard of its data. Raises NotFoundError."""
    bucket = await node.store.get_bucket(bucket_name)
    row = object_row(bucket.bucket_id, key.encode())
    ref = RegisterRef(
        row, home_set(bucket.bucket_id, key.encode(), bucket.generation), bucket.epoch
    )
    reading = await node.table.read(ref, bodies=True)
    live = reading.state.live
    if live is None:
        raise NotFoundError("key", key)
    parts = live.parts
    if live.body is not None and live.body.count:
        data = reading.bodies.get(live.body.id) or await node.table.read_body(ref, live.body)
        parts = decode_parts(data) if data is not None else ()
    return {
        "bucket": {"name": bucket.name, "id": bucket.bucket_id.hex(), "epoch": bucket.epoch},
        "key": key,
        "row": row.hex(),
        "home_set": ref.set_id,
        "ballot": astuple(reading.ballot),
        "version": _describe_version(live),
        "parts": [await _describe_part(node, part) for part in parts],
    }


def _describe_version(version: Version) -> dict[str, Any]:
    return {
        "size": version.size,
        "validator": version.validator,
        "stamp": astuple(version.stamp),
        "mtime_ms": version.mtime_ms,
        "inline": version.body is not None and not version.body.count,
    }


async def _describe_part(node: Node, part: Part) -> dict[str, Any]:
    shards = []
    for position, drive in enumerate(node.core.layout_drives.drives_of(part.set_id)):
        shards.append(
            {
                "position": position,
                "drive": drive.drive_id.hex(),
                "staged_at_commit": bool(part.staged >> position & 1),
                "state": await _describe_shard(drive, part, position),
            }
        )
    return {
        "number": part.number,
        "size": part.size,
        "data_id": part.data_id.hex(),
        "code": f"{part.k}+{part.m}",
        "codec": part.codec,
        "set": part.set_id,
        "shards": shards,
    }


async def _describe_shard(drive: Drive, part: Part, position: int) -> str:
    try:
        present = await drive.stat_shard(part.data_id, position)
    except (DriveError, OSError) as error:
        return f"unreachable: {error}"
    return "missing" if present is None else "present"

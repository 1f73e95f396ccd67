"""Answers the admin calls of a forced recovery."""

from collections.abc import Mapping
from hashlib import blake2b
from typing import Any

import trio

from cli.access_calls import AdminCall, Arguments
from cluster.admin.forced_recovery import finish_recovery, force_recovery, prepare_recovery
from cluster.base.errors import ConfigError
from cluster.base.ids import DriveId, RowKey
from cluster.drives.drive import DriveStatus
from cluster.healing.repair.undecodable import Survey, Undecodable
from cluster.healing.settings import span_of
from cluster.layout.document import SYSTEM, Layout
from cluster.layout.names import node_names
from cluster.layout.votes import voters_of
from cluster.node.recovery_advice import list_remaining_steps
from cluster.node.running import Node
from cluster.register.keys import bucket_of, object_key
from cluster.topology.changes.forced_recovery import ForcedRecovery, QuorumExistsError, resume_gc
from s3.versions import version_text

_PAGE_SECONDS = 5.0  # of one call that lists objects, as are these many objects:
_PAGE_OBJECTS = 1000


async def _plan(node: Node, _: Arguments) -> Any:
    """What a recovery would do now; None: the last one has restored the quorum, and is not wound up yet."""
    try:
        planned, statuses = await prepare_recovery(node.core)
    except QuorumExistsError:
        if node.layout.is_gc_paused:
            return None
        raise
    return _describe(node, planned, statuses)


def _describe(node: Node, planned: ForcedRecovery, statuses: Mapping[DriveId, DriveStatus]) -> Any:
    layout, survivors, names = node.layout, planned.survivors, node_names(node.layout.nodes)
    drives = {
        ref.drive: {
            "drive": ref.drive.hex(),
            "node": ref.node,
            "node_name": names[ref.node],
            "path": statuses[ref.drive].path,
            "reason": statuses[ref.drive].reason,
        }
        for ref in layout.all_drives()
    }
    return {
        "lost_nodes": [
            {
                "name": names[entry.node],
                "node": entry.node,
                "reason": node.core.peers.node(entry.node).reason,
            }
            for entry in layout.nodes
            if entry.node in layout.members and entry.node not in survivors.nodes
        ],
        "lost_drives": [row for drive, row in drives.items() if drive not in survivors.drives],
        "rolled_back_drives": [row for d, row in drives.items() if d in survivors.rolled_back],
        "sets": [_describe_set(layout, planned, set_id) for set_id in planned.risks],
        "survivors": _name_survivors(planned),
    }


def _describe_set(layout: Layout, planned: ForcedRecovery, set_id: int) -> Any:
    voters, survivors = voters_of(layout, set_id), planned.survivors
    read = voters.electorate.read
    return {
        "set": "system" if set_id == SYSTEM else set_id,
        "drives": len(voters.refs),
        "surviving": voters.bitmap(survivors.drives).bit_count(),
        "intact_voters": (voters.bitmap(survivors.intact) & read.members).bit_count(),
        "read_quorum": read.needed,
        "may_undo": planned.risks[set_id].value,
    }


def _name_survivors(planned: ForcedRecovery) -> str:
    """A fingerprint of who has survived: later calls are refused if it is no longer what the operator has seen."""
    survivors = planned.survivors
    groups = (survivors.nodes, survivors.drives, survivors.rolled_back)
    return blake2b(repr([sorted(group) for group in groups]).encode(), digest_size=8).hexdigest()


async def _plan_again(node: Node, arguments: Arguments) -> ForcedRecovery:
    planned, _ = await prepare_recovery(node.core)
    if _name_survivors(planned) != arguments.get("survivors"):
        raise ConfigError(
            "nodes or drives have come or gone meanwhile, and nothing was changed: run the command again"
        )
    return planned


async def _list_undecodable(node: Node, arguments: Arguments) -> Any:
    """The next objects of a set that cannot be decoded. Objects of deleted buckets are left out."""
    planned, set_id = await _plan_again(node, arguments), int(arguments["set"])
    survey = Survey(node.table, node.layout, node.core.layout_drives, planned.survivors.drives)
    start: RowKey | None = RowKey(bytes.fromhex(arguments.get("start", ""))) or span_of(set_id)[0]
    found, deadline = list[Undecodable](), trio.current_time() + _PAGE_SECONDS
    while start is not None and len(found) < _PAGE_OBJECTS and trio.current_time() < deadline:
        more, start = await survey.check_page(set_id, start)
        found += more
    names = await survey.bucket_names() if found else {}
    objects = [
        {
            "bucket": names[bucket_of(one.owner)],
            "key": object_key(one.owner).decode(errors="replace"),
            "version_id": version_text(one.version_id) if one.version_id else None,
            "shards": one.shards,
            "needed": one.needed,
        }
        for one in found
        if bucket_of(one.owner) in names
    ]
    return {"objects": objects, "next": None if start is None else start.hex()}


async def _recover(node: Node, arguments: Arguments) -> Any:
    await force_recovery(node.core, await _plan_again(node, arguments))
    return _describe_steps(node)


async def _finish(node: Node, _: Arguments) -> Any:
    await finish_recovery(node.core)
    return _describe_steps(node)


async def _resume_gc(node: Node, _: Arguments) -> Any:
    if node.layout.is_gc_paused:
        await node.core.agreement.propose(node.table, resume_gc)
    return _describe_steps(node)


def _describe_steps(node: Node) -> Any:
    return {"epoch": node.layout.epoch, "next_steps": list_remaining_steps(node.layout)}


RECOVERY_CALLS: Mapping[tuple[str, bytes], AdminCall] = {
    ("GET", b"/recovery"): _plan,
    ("GET", b"/recovery/undecodable"): _list_undecodable,
    ("POST", b"/recovery"): _recover,
    ("POST", b"/recovery/finish"): _finish,
    ("POST", b"/recovery/resume-gc"): _resume_gc,
}

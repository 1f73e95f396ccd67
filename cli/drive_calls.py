"""Answers the admin calls about drives: which there are, and what becomes of them."""

from collections.abc import Mapping
from pathlib import Path
from typing import Any

import msgspec

from cli.access_calls import AdminCall, Arguments
from cluster.admin.known_drives import KnownDrive, known_drives
from cluster.admin.replacement import Replacement, plan_replacement, plan_replacements, replace
from cluster.admin.retirement import (
    DriveRetirement,
    keep_drive,
    plan_drive_retirement,
    retire_drive,
)
from cluster.base.errors import ConfigError
from cluster.drives.drive import DriveState
from cluster.drives.slots.readmission import readmit_running
from cluster.layout.document import Position
from cluster.layout.names import name_of
from cluster.node.running import Node
from cluster.topology.changes.positions import position_at


async def _list(node: Node, _: Arguments) -> Any:
    return [_describe(node, drive) for drive in await known_drives(node)]


def _describe(node: Node, drive: KnownDrive) -> dict[str, Any]:
    status, place, usage = drive.status, drive.place, drive.status.usage
    position = position_at(node.layout, place) if place is not None else None
    return {
        "drive": drive.ref.drive.hex(),
        "node": drive.ref.node,
        "node_name": drive.node_name,
        "machine": node.layout.machines[drive.ref.node],
        "path": status.path,
        "set": place.set_id if place is not None else None,
        "position": place.position if place is not None else None,
        "state": _state(drive, position),
        "reason": status.reason if status.state is not DriveState.REBUILDING else "",
        "votes": position is not None and position.voting,
        "is_complete": position is not None and position.data_complete,
        "total_bytes": usage.total if usage is not None and usage.total else None,
        "used_bytes": usage.total - usage.free if usage is not None else None,
        "heal_debt": status.heal_debt,
    }


def _state(drive: KnownDrive, position: Position | None) -> str:
    if drive.role in {"coming", "leaving"}:
        return drive.role
    if position is not None and position.recovery == "lost":
        return "lost"
    if position is None and drive.status.state is DriveState.REBUILDING:
        return "free"
    return drive.status.state.value


async def _plan(node: Node, arguments: Arguments) -> Replacement:
    return await plan_replacement(
        node, arguments.get("old", ""), arguments.get("new", ""), force=arguments.get("force") == "yes",
        accept_data_loss=arguments.get("accept_data_loss") == "yes",
    )  # fmt: skip


async def _plan_replacement(node: Node, arguments: Arguments) -> Any:
    """The replacement of one drive; without a name, of all dead ones."""
    if arguments.get("old"):
        return {"planned": [_describe_plan(node, await _plan(node, arguments))], "refused": []}
    planned, refused = await plan_replacements(node)
    return {
        "planned": [_describe_plan(node, one) for one in planned],
        "refused": [{"drive": drive.hex(), "reason": reason} for drive, reason in refused.items()],
    }


def _describe_plan(node: Node, planned: Replacement) -> Any:
    return {
        "old": _describe(node, planned.old),
        "new": _describe(node, planned.spare) if planned.spare is not None else None,
        "folder": str(planned.folder) if planned.folder is not None else None,
        "renews_index": planned.renews_index,
        "tolerates_drives": planned.tolerates,
        "tolerates_drives_then": planned.tolerates_then,
    }


async def _replace(node: Node, arguments: Arguments) -> Any:
    planned = await _plan(node, arguments)
    new = await replace(node, planned)
    return {
        "old": planned.old.ref.drive.hex(),
        "drive": new.drive.hex(),
        "node": new.node,
        "set": planned.place.set_id,
        "position": planned.place.position,
        "epoch": node.layout.epoch,
    }


async def _readmit(node: Node, arguments: Arguments) -> Any:
    named = arguments.get("drives", "").split(",")
    drives = [drive for drive in node.slots.by_id if drive.hex() in named]
    return msgspec.to_builtins(await readmit_running(node.slots, drives))


async def _check_folder(node: Node, arguments: Arguments) -> Any:
    folder = _folder(arguments)
    await node.node_drives.check_folder(folder)
    if arguments.get("force") != "yes":
        await node.node_drives.check_mount(folder)
    return {
        "node": node.core.me,
        "node_name": name_of(node.layout, node.core.me),
        "folder": str(folder),
        "total_bytes": await node.node_drives.measure(folder),
    }


async def _add(node: Node, arguments: Arguments) -> Any:
    checked = await _check_folder(node, arguments)
    return checked | {"drive": (await node.node_drives.add(_folder(arguments))).hex()}


def _folder(arguments: Arguments) -> Path:
    folder = Path(arguments.get("folder", ""))
    if not folder.is_absolute():
        raise ConfigError("name the folder by its whole path")
    return folder


async def _plan_retirement(node: Node, arguments: Arguments) -> Any:
    planned = await plan_drive_retirement(node, _drive(arguments))
    return _describe_retirement(node, planned)


async def _retire(node: Node, arguments: Arguments) -> Any:
    planned = await plan_drive_retirement(node, _drive(arguments))
    await retire_drive(node, planned)
    return _describe_retirement(node, planned)


def _describe_retirement(node: Node, planned: DriveRetirement) -> Any:
    new = planned.new
    return {
        "old": _describe(node, planned.drive),
        "drive": new.drive.hex() if new is not None else None,
        "node": new.node if new is not None else None,
        "node_name": name_of(node.layout, new.node) if new is not None else None,
        "has_begun": planned.has_begun,
    }


async def _keep(node: Node, arguments: Arguments) -> Any:
    return _describe(node, await keep_drive(node, _drive(arguments)))


def _drive(arguments: Arguments) -> str:
    if not arguments.get("drive"):
        raise ConfigError("name a drive: `storectl drive list` shows them")
    return arguments["drive"]


DRIVE_CALLS: Mapping[tuple[str, bytes], AdminCall] = {
    ("GET", b"/drives"): _list,
    ("GET", b"/drive/replace"): _plan_replacement,
    ("POST", b"/drive/replace"): _replace,
    ("POST", b"/drive/readmit"): _readmit,
    ("GET", b"/drive/add"): _check_folder,
    ("POST", b"/drive/add"): _add,
    ("GET", b"/drive/retire"): _plan_retirement,
    ("POST", b"/drive/retire"): _retire,
    ("POST", b"/drive/keep"): _keep,
}

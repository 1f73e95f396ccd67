"""Answers the admin calls about upkeep: what operators want of it, and what it still has to do."""

import math
from collections.abc import Callable, Mapping, Sequence
from typing import Any

import msgspec
from msgspec.structs import replace

from cli.access_calls import AdminCall, Arguments
from cluster.admin.status import describe_scrub
from cluster.admin.unreadable import find_unreadable
from cluster.base.errors import ConfigError
from cluster.drives.drive import DriveStatus
from cluster.drives.throttle import UpkeepOrders
from cluster.layout.names import name_of
from cluster.node.running import Node

_MOST_SPEED = 1e6  # MiB/s
_SEARCH_SECONDS = 10.0


def _describe(orders: UpkeepOrders | None) -> dict[str, Any]:
    return {
        "paused": None if orders is None else orders.is_paused,
        "mib_per_second": (orders.mib_per_second or None) if orders is not None else None,
    }


# -- repair


async def _heal(node: Node, _: Arguments) -> Any:
    drives = await _placed_drives(node)
    debts = [drive.heal_debt for drive in drives]
    lost, is_complete = (
        await find_unreadable(node.core, _SEARCH_SECONDS) if any(debts) else ([], True)
    )
    return _describe(node.core.upkeep.switch.orders) | {
        "heal_debt": None if None in debts else sum(debt or 0 for debt in debts),
        "drives": [_name(node, drive) | {"heal_debt": drive.heal_debt} for drive in drives],
        "lost": msgspec.to_builtins(lost),
        "are_all_lost_shown": is_complete,
    }


async def _placed_drives(node: Node) -> Sequence[DriveStatus]:
    placed = {ref.drive for ref in node.layout.all_drives()}
    return [drive for drive in await node.core.drive_statuses() if drive.drive in placed]


def _name(node: Node, status: DriveStatus) -> dict[str, Any]:
    at = {ref.drive: ref.node for ref in node.layout.all_drives()}
    return {
        "drive": status.drive.hex(),
        "node": at[status.drive],
        "node_name": name_of(node.layout, at[status.drive]),
        "path": status.path,
    }


def _change(change: Callable[[UpkeepOrders, Arguments], UpkeepOrders]) -> AdminCall:
    async def call(node: Node, arguments: Arguments) -> Any:
        upkeep = node.core.upkeep
        return _describe(await upkeep.change(lambda orders: change(orders, arguments)))

    return call


def _set_speed(orders: UpkeepOrders, arguments: Arguments) -> UpkeepOrders:
    text = arguments.get("mib_per_second", "")
    try:
        speed = 0.0 if text == "max" else float(text)
    except ValueError:
        speed = math.nan
    if not 0 <= speed <= _MOST_SPEED or (speed == 0 and text != "max"):
        raise ConfigError(f"speed {text!r}: write a number of MiB/s, or max")
    return replace(orders, mib_per_second=speed)


# -- the check of all data


async def _scrub(node: Node, _: Arguments) -> Any:
    drives = await _placed_drives(node)
    return (
        _describe(node.core.upkeep.switch.orders)
        | describe_scrub(node, drives)
        | {"drives": [_name(node, drive) | _scrub_of(drive) for drive in drives]}
    )


def _scrub_of(drive: DriveStatus) -> dict[str, Any]:
    if drive.scrub is None:
        return {"checked_ms": None, "begun_ms": None, "share": None, "end_ms": None, "flaws": None}
    return msgspec.structs.asdict(drive.scrub)


UPKEEP_CALLS: Mapping[tuple[str, bytes], AdminCall] = {
    ("GET", b"/heal"): _heal,
    ("POST", b"/heal/pause"): _change(lambda orders, _: replace(orders, is_paused=True)),
    ("POST", b"/heal/resume"): _change(lambda orders, _: replace(orders, is_paused=False)),
    ("POST", b"/heal/speed"): _change(_set_speed),
    ("GET", b"/scrub"): _scrub,
    ("POST", b"/scrub/start"): _change(
        lambda orders, _: replace(orders, scrub_request=orders.scrub_request + 1)
    ),
}

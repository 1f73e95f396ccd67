"""Answers the admin calls that break a drive of the asked node, its network or its clock."""

import re
from collections.abc import Mapping
from typing import Any

from cli.access_calls import AdminCall, Arguments
from cli.serve.machine import Machine
from cluster.base.errors import ConfigError, NotFoundError
from cluster.drives.local.pretended_faults import PretendedFault
from cluster.node.running import Node


async def _pretend(node: Node, arguments: Arguments) -> Any:
    name = arguments.get("drive", "")
    try:
        fault = PretendedFault(arguments.get("fault"))
    except ValueError:
        raise ConfigError("a fault is hang, slow, full, errors or none") from None
    for drive in node.drives:
        if drive.drive_id.hex() == name:
            node.slots.pretend(drive.drive_id, fault)
            return {"drive": name, "fault": fault.value}
    raise NotFoundError("drive", f"{name} on this node: name the state folder of its node")


async def _cut_off(node: Node, arguments: Arguments) -> Any:
    if node.member is None:
        raise ConfigError("this node has no peers: there is nothing to cut it off from")
    is_cut_off = arguments.get("cut_off") == "yes"
    node.member.transport.cut_off(is_cut_off=is_cut_off)
    return {"node": node.core.me, "cut_off": is_cut_off}


async def _shift_clock(node: Node, arguments: Arguments) -> Any:
    machine, text = node.core.runtime, arguments.get("error_ms", "")
    assert isinstance(machine, Machine)
    if not re.fullmatch(r"-?[0-9]{1,12}", text):
        raise ConfigError("the error of a clock is a number of milliseconds, of at most 12 digits")
    machine.clock_error_ms = int(text)
    return {"node": node.core.me, "error_ms": machine.clock_error_ms}


CHAOS_CALLS: Mapping[tuple[str, bytes], AdminCall] = {
    ("POST", b"/chaos/drive"): _pretend,
    ("POST", b"/chaos/clock"): _shift_clock,
    ("POST", b"/chaos/node"): _cut_off,
}

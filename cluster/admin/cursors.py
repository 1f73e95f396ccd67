"""The cursors of operations that poll all nodes for what is new. One holds a time of each node's steady clock."""

import re
from collections.abc import Mapping

from cluster.admin.service import AdminContext
from cluster.base.errors import ConfigError

_POSITION = re.compile(r"([0-9]{1,20})-([0-9]{1,16})")


def parse_cursor(cursor: str) -> dict[int, int]:
    """Returns the position of each node. Raises ConfigError."""
    if not cursor:
        return {}
    positions = {}
    for part in cursor.split("."):
        match = _POSITION.fullmatch(part)
        if match is None:
            raise ConfigError("the cursor is invalid: pass that of the previous response, or none")
        positions[int(match[1])] = int(match[2])
    return positions


def format_cursor(context: AdminContext, positions: Mapping[int, int]) -> str:
    """Returns the cursor for the current nodes. In answer to a forwarded request, it has only this node's position."""
    core = context.node.core
    nodes = [core.me] if context.caller.via else [entry.node for entry in core.layout.nodes]
    return ".".join(f"{node}-{positions[node]}" for node in nodes if node in positions)

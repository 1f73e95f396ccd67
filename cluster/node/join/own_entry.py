"""Keeps a node's entry in the layout equal to the version and the settings that the node was started with."""

from contextlib import suppress
from functools import partial

import trio
from msgspec.structs import replace

from cluster.base.errors import ClusterError
from cluster.layout.levels import SUPPORTED_LEVEL
from cluster.node.core import Core
from cluster.topology.changes.members import change_node
from storectl import __version__

_POLL_SECONDS = 5.0


async def keep_own_entry(core: Core, **fields: object) -> None:
    """Changes the layout whenever this node's NodeEntry differs from these fields or its version, until cancelled."""
    fields |= {"version": __version__, "supported_level": SUPPORTED_LEVEL}
    while True:
        if any(now.node == core.me and replace(now, **fields) != now for now in core.layout.nodes):
            with suppress(ClusterError):  # without a quorum, the next poll tries again
                await core.agreement.propose(
                    core.table, partial(change_node, node=core.me, **fields)
                )
        await trio.sleep(_POLL_SECONDS)

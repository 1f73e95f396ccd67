"""Answers the admin calls about the nodes of the cluster."""

from collections.abc import Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any

import msgspec

from cli.access_calls import AdminCall, Arguments
from cluster.admin.retirement import keep_node, retire_node
from cluster.admin.status import describe_nodes
from cluster.base.errors import ConfigError
from cluster.base.ids import NodeId
from cluster.layout.names import find_node, name_of
from cluster.node.join.tokens import MAX_USES
from cluster.node.running import Node
from cluster.node.stop_gate import Obstacle
from cluster.topology.changes.members import remove_node

if TYPE_CHECKING:
    from cluster.node.join.server import JoinDesk

_MAX_SECONDS = 30 * 86400


def make_token(desk: "JoinDesk", arguments: Arguments) -> dict[str, str]:
    """Makes a join token. Raises ConfigError."""
    try:
        uses, seconds = int(arguments.get("uses", "1")), float(arguments.get("seconds", "3600"))
    except ValueError as error:
        raise ConfigError("a token has a number of uses, and of seconds") from error
    if not 1 <= uses <= MAX_USES or not 1 <= seconds <= _MAX_SECONDS:
        raise ConfigError(f"a token is for 1 to {MAX_USES} nodes, and for a second to 30 days")
    return {"token": desk.make_token(uses=uses, seconds=seconds)}


async def _token(node: Node, arguments: Arguments) -> Any:
    if node.member is None or not node.member.transport.address:
        raise ConfigError(
            "no other node can reach this one: start it with --peer-listen HOST:PORT first"
        )
    if node.member.desk is None:
        raise ConfigError("the node has not come up yet: `cluster status` says what it waits for")
    return make_token(node.member.desk, arguments)


async def _list(node: Node, _: Arguments) -> Any:
    return describe_nodes(node)


async def _find(node: Node, arguments: Arguments) -> Any:
    """The node that the operator names, or all nodes of a machine."""
    found = {entry.node for entry in find_node(node.layout, arguments.get("node", ""))}
    return [row for row in describe_nodes(node) if row["node"] in found]


async def _check_removal(node: Node, arguments: Arguments) -> Any:
    """The named nodes, after a check that each of them can be removed."""
    rows = await _find(node, arguments)
    if any(row["is_asked"] for row in rows):
        raise ConfigError("a node does not remove itself: ask another one")
    for row in rows:
        remove_node(node.layout, row["node"])
    return rows


async def _remove(node: Node, arguments: Arguments) -> Any:
    core, done = node.core, []
    for row in await _check_removal(node, arguments):
        layout = await core.agreement.propose(core.table, partial(remove_node, node=row["node"]))
        done.append({"node": row["node"], "name": row["name"], "epoch": layout.epoch})
    return done


async def _show_retirement(node: Node, arguments: Arguments) -> Any:
    """What is left of the node, after a check whether it can be emptied."""
    return msgspec.to_builtins(await retire_node(node, arguments.get("node", ""), check_only=True))


async def _retire(node: Node, arguments: Arguments) -> Any:
    return msgspec.to_builtins(await retire_node(node, arguments.get("node", "")))


async def _keep(node: Node, arguments: Arguments) -> Any:
    return msgspec.to_builtins(await keep_node(node, arguments.get("node", "")))


async def _maintain(node: Node, arguments: Arguments) -> Any:
    wanted = arguments.get("maintenance")
    if wanted not in {"on", "off"}:
        raise ConfigError("maintenance is on or off")
    maintenance, obstacle = node.core.maintenance, None
    if wanted == "on":
        obstacle = await maintenance.enter(force=arguments.get("force") == "yes")
    else:
        await maintenance.leave()
    state = {"maintenance": "on" if maintenance.is_on else "off"}
    return _describe_stop(node, [node.core.me], obstacle) | state


async def _check_stop(node: Node, arguments: Arguments) -> Any:
    name, nodes = arguments.get("node"), [node.core.me]
    if name:
        nodes = [entry.node for entry in find_node(node.layout, name)]
    return _describe_stop(node, nodes, await node.core.stop_gate.check(nodes))


def _describe_stop(
    node: Node, nodes: Sequence[NodeId], obstacle: Obstacle | None
) -> dict[str, Any]:
    return {
        "node": nodes[0],
        "name": name_of(node.layout, nodes[0]),
        "ok": obstacle is None,
        "reason": obstacle.reason if obstacle is not None else "",
        "is_permanent": obstacle is not None and obstacle.is_permanent,
    }


async def _accept_clock(node: Node, _: Arguments) -> Any:
    watch = node.core.clock_watch
    await watch.accept()
    return {"wall_ms": node.core.runtime.wall_ms(), "doubt": watch.doubt()}


NODE_CALLS: Mapping[tuple[str, bytes], AdminCall] = {
    ("POST", b"/node/token"): _token,
    ("POST", b"/node/accept-clock"): _accept_clock,
    ("GET", b"/nodes"): _list,
    ("GET", b"/node"): _find,
    ("GET", b"/node/remove"): _check_removal,
    ("POST", b"/node/remove"): _remove,
    ("GET", b"/node/retire"): _show_retirement,
    ("POST", b"/node/retire"): _retire,
    ("POST", b"/node/keep"): _keep,
    ("GET", b"/node/ok-to-stop"): _check_stop,
    ("POST", b"/node/maintenance"): _maintain,
}

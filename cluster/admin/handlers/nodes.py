"""Handles the operations on nodes: joining, maintenance, retirement, revocation and removal."""

from functools import partial

import trio
from msgspec.structs import asdict, replace

from cluster.admin.api import nodes as api
from cluster.admin.retirement import (
    check_retirement,
    describe_node_retirement,
)
from cluster.admin.revocation import revoke
from cluster.admin.service import AdminContext, AdminOperation
from cluster.base.errors import ConfigError, NotFoundError
from cluster.base.ids import NodeId
from cluster.layout.document import Layout
from cluster.layout.members import NodeEntry
from cluster.layout.names import find_node, name_of, node_names, with_node_names
from cluster.node.join.own_entry import record_maintenance
from cluster.node.join.server import JoinServer
from cluster.node.join.tokens import MAX_USES
from cluster.node.running import Node
from cluster.node.stop_gate import Obstacle
from cluster.topology.changes.checked import as_checked, rechecking
from cluster.topology.changes.drive_list import usable_drives
from cluster.topology.changes.members import remove_node, set_node_state
from cluster.transport.base import Traffic

_MAX_TOKEN_SECONDS = 30 * 86400


def describe_nodes(node: Node) -> list[api.NodeInfo]:
    """Describes the members of the cluster as this node sees them, without asking any of them."""
    names = node_names(node.layout.nodes)
    return [_describe_node(node, entry, names[entry.node]) for entry in node.layout.nodes]


def _describe_node(node: Node, entry: NodeEntry, name: str) -> api.NodeInfo:
    peer = None if entry.node == node.core.me else node.core.peers.node(entry.node)
    links = node.member.transport.statuses() if node.member is not None else ()
    # Of two connections for one kind of traffic, the first is in use and the other is about to close.
    media = {link.traffic: link.medium for link in reversed(links) if link.peer == entry.node}
    notices = node.store.context.stop_notices
    return api.NodeInfo(
        node=entry.node,
        name=name,
        address=entry.address,
        machine=entry.machine,
        zone=entry.zone,
        drives=len(node.drives if peer is None else peer.drives),
        is_asked=peer is None,
        is_excluded=entry.node in node.layout.excluded,
        is_revoked=entry.node in node.layout.revoked,
        is_up=peer is None or peer.is_up,
        in_maintenance=notices.is_in_maintenance(entry.node, trio.current_time()),
        is_retiring=entry.state == "draining",
        reason="" if peer is None else with_node_names(node.layout, peer.reason),
        connected_over={kind.value: media[kind].value for kind in Traffic if kind in media},
        clock_ahead_ms=None if peer is None else node.core.clock_watch.ahead_ms(entry.node),
        version=entry.version,
        supported_level=entry.supported_level,
    )


async def _list_nodes(context: AdminContext, _: api.ListNodes) -> list[api.NodeInfo]:
    return describe_nodes(context.node)


async def _find_nodes(context: AdminContext, request: api.FindNodes) -> list[api.NodeInfo]:
    named = {entry.node for entry in find_node(context.node.layout, request.node)}
    return [row for row in describe_nodes(context.node) if row.node in named]


def check_token_request(request: api.CreateJoinToken) -> None:
    """Raises ConfigError unless a join token may have these limits."""
    if not 1 <= request.uses <= MAX_USES or not 1 <= request.seconds <= _MAX_TOKEN_SECONDS:
        raise ConfigError(
            f"a token must be valid for 1 to {MAX_USES} nodes, and for 1 second to 30 days"
        )


def create_join_token(server: JoinServer, request: api.CreateJoinToken) -> api.NewJoinToken:
    """Creates a join token for a local operator, also while the cluster is being bootstrapped. Raises ConfigError."""
    check_token_request(request)
    return api.NewJoinToken(server.make_token(uses=request.uses, seconds=request.seconds))


def require_join_server(context: AdminContext) -> JoinServer:
    """Returns the server that admits new nodes. Raises ConfigError if the node has none."""
    member = context.node.member
    if member is None or not member.transport.address:
        raise ConfigError(
            "this node has no peer port, so no other node can join it. Restart it with --peer-listen HOST:4000 added "
            "to its command, where HOST is an address of this machine that the other machines can reach. With "
            "`storectl server` or `make start`, set STORECTL_NODE_PEER_LISTEN=HOST:4000 instead. In a container, set "
            "that to :4000, and STORECTL_NODE_PEER_ADDRESS to HOST:4000. The store keeps its data. Then open the port "
            "for UDP and TCP, and run this command again"
        )
    if member.join_server is None:
        raise ConfigError(
            "the node has not finished starting: `storectl cluster status` shows what it is waiting for"
        )
    return member.join_server


async def _plan_removal(context: AdminContext, request: api.PlanNodeRemoval) -> api.NodeInfo:
    node = context.node
    target = context.find_node(request.node)
    if target == node.core.me:
        raise ConfigError("a node cannot remove itself: run the command on another node")
    remove_node(node.layout, target)  # raises if the node is still in use
    return next(row for row in describe_nodes(node) if row.node == target)


async def _remove(context: AdminContext, request: api.RemoveNode) -> api.RemovedNode:
    core = context.node.core
    target = await _plan_removal(context, api.PlanNodeRemoval(request.node))
    change = partial(remove_node, node=NodeId(target.node))
    layout = await core.agreement.propose(core.registers, change)
    return api.RemovedNode(target.node, target.name, layout.epoch)


async def _revoke(
    context: AdminContext, request: api.PlanNodeRevocation | api.RevokeNode
) -> api.NodeRevocation:
    return await revoke(
        context.node, request.node, force=request.force, is_plan=not request.is_change()
    )


@rechecking
async def _retire(
    context: AdminContext, request: api.PlanNodeRetirement | api.RetireNode
) -> api.NodeRetirement:
    """Checks that the store can do without a node. For RetireNode, it also marks the node as draining."""
    node = context.node
    target = context.find_node(request.node)
    progress = describe_node_retirement(node, target)
    # Even an empty node is marked, so that no data moves to it.
    if progress.is_draining:
        return progress
    targets = [target]
    if isinstance(request, api.PlanNodeRetirement) and request.whole_machine:
        machines = node.layout.machines
        targets = [other for other, machine in machines.items() if machine == machines[target]]
    checked = node.layout  # the change is refused if the layout loses drives after this one
    # Another change may count on the drives of a node that is still empty.
    is_changing = checked.code_change or len(usable_drives(checked)) < len(checked.drives)
    has_drives = any(entry.node == target for entry in usable_drives(checked))
    if not progress.is_empty or len(targets) > 1 or (is_changing and has_drives):
        drives = [ref.drive for ref in node.core.rebalancer.known_drives() if ref.node in targets]
        names = ", ".join(name_of(node.layout, member) for member in targets)
        checked = await check_retirement(node, drives, f"node {names}", force=request.force)
    if request.is_change():
        await node.core.rebalancer.list_drives()
        change = partial(set_node_state, node=target, state="draining")
        await node.core.agreement.propose(node.registers, as_checked(checked, change))
    return describe_node_retirement(node, target)


async def _cancel_retirement(
    context: AdminContext, request: api.CancelNodeRetirement
) -> api.NodeRetirement:
    node = context.node
    target = context.find_node(request.node)
    change = partial(set_node_state, node=target, state="active")
    await node.core.agreement.propose(node.registers, change)
    return describe_node_retirement(node, target)


async def _check_stop(context: AdminContext, request: api.CheckNodeStop) -> api.StopVerdict:
    """Returns whether the named node, machine or zone may stop now. By default, it checks this node."""
    node = context.node
    targets = [context.node.core.me]
    if request.zone:
        if request.node:
            raise ConfigError("name either a node or a zone")
        targets = _find_zone(node.layout, request.zone)
    elif request.node:
        targets = [entry.node for entry in find_node(node.layout, request.node)]
    return _describe_stop(node, targets, await node.core.stop_gate.check(targets))


def _find_zone(layout: Layout, zone: str) -> list[NodeId]:
    """Returns all nodes of the machines in a zone. Raises NotFoundError."""
    machines = {layout.machines[entry.node] for entry in layout.nodes if entry.zone == zone}
    if not machines:
        raise NotFoundError("zone", f"{zone} (`storectl node list` shows the zones)")
    return [node for node, machine in layout.machines.items() if machine in machines]


async def _set_maintenance(
    context: AdminContext, request: api.SetMaintenance
) -> api.MaintenanceState:
    node = context.node
    target = context.find_node(request.node)
    if target != node.core.me:
        return await context.forward(target, replace(request, node=""))
    maintenance = node.core.maintenance
    obstacle = None
    if request.maintenance == "on":
        obstacle = await maintenance.enter(force=request.force)
    else:
        await maintenance.leave()
    await record_maintenance(node.core)
    verdict = _describe_stop(node, [target], obstacle)
    return api.MaintenanceState(**asdict(verdict), maintenance="on" if maintenance.is_on else "off")


def _describe_stop(node: Node, targets: list[NodeId], obstacle: Obstacle | None) -> api.StopVerdict:
    """Returns the verdict on a stop of all `targets`, which is allowed if there is no obstacle."""
    names = node_names(node.layout.nodes)
    reason = ""
    if obstacle is not None:
        reason = obstacle.reason
    elif not any(map(node.core.is_up, targets)):
        reason = "it is down already"
    return api.StopVerdict(
        node=targets[0],
        name=names[targets[0]],
        names=tuple(sorted(names[target] for target in targets)),
        ok=obstacle is None,
        reason=reason,
        is_permanent=obstacle is not None and obstacle.is_permanent,
    )


async def _accept_clock(context: AdminContext, request: api.AcceptClock) -> api.ClockState:
    core = context.node.core
    target = context.find_node(request.node)
    if target != core.me:
        return await context.forward(target, api.AcceptClock())
    await core.clock_watch.accept()
    return api.ClockState(core.runtime.wall_ms(), core.clock_verdict().doubt)


NODE_OPERATIONS = (
    AdminOperation(api.ListNodes, _list_nodes),
    AdminOperation(api.FindNodes, _find_nodes),
    AdminOperation(api.PlanNodeRemoval, _plan_removal),
    AdminOperation(api.RemoveNode, _remove),
    AdminOperation(api.PlanNodeRevocation, _revoke),
    AdminOperation(api.RevokeNode, _revoke),
    AdminOperation(api.PlanNodeRetirement, _retire),
    AdminOperation(api.RetireNode, _retire),
    AdminOperation(api.CancelNodeRetirement, _cancel_retirement),
    AdminOperation(api.CheckNodeStop, _check_stop),
    AdminOperation(api.SetMaintenance, _set_maintenance),
    AdminOperation(api.AcceptClock, _accept_clock),
)

"""Handles the operations on the layout."""

from collections import defaultdict
from functools import partial

import attrs
from msgspec.structs import replace

from cluster.admin.api import layout as api
from cluster.admin.api.layout_plan import ChangeCode, CodePlan, LayoutPlan, PlanCode, PlanLayout
from cluster.admin.code_plan import plan_code
from cluster.admin.known_drives import find_known_drive, known_drives
from cluster.admin.layout_plan import plan_layout
from cluster.admin.service import AdminContext, AdminOperation
from cluster.admin.state_disks import check_code, find_shared_state_disks, warn_of_state_disk
from cluster.erasure.profile import parse_profile
from cluster.healing.rebalance.inventory import Inventory
from cluster.layout.document import Layout
from cluster.layout.names import NodeNames, node_names
from cluster.layout.partitions import Code, DriveRef, Position
from cluster.node.running import Node
from cluster.topology.changes.checked import rechecking


async def _get_layout(context: AdminContext, _: api.GetLayout | api.ApplyLayout) -> api.LayoutInfo:
    core = context.node.core
    layout = context.node.layout
    names = node_names(layout.nodes)
    placed = set(layout.holders)
    gone = core.layout_drives.find_departed()
    return api.LayoutInfo(
        cluster=layout.cluster.hex(),
        epoch=layout.epoch,
        code=str(layout.code),
        sets=[_describe_holders(layout, names)],
        system=[
            api.DriveLocation(ref.drive.hex(), ref.node, names[ref.node])
            for ref in layout.system_drives
        ],
        is_system_changing=bool(layout.system_next or layout.system_previous),
        unused_drives=[
            api.DriveLocation(ref.drive.hex(), ref.node, names[ref.node])
            for ref in core.rebalancer.known_drives()
            if ref not in placed and ref.drive not in gone and ref.node in layout.members
        ],
    )


def _describe_holders(layout: Layout, names: NodeNames) -> api.SetInfo:
    """Describes each drive that holds positions, with the fraction of the partitions in which it has one."""
    partitions = layout.partitions
    held = defaultdict[DriveRef, list[Position]](list)
    positions = [position for partition in partitions for position in partition.positions]
    for position in positions:
        held[position.ref].append(position)
    return api.SetInfo(
        code=str(layout.code),
        positions=[
            api.PositionInfo(
                ref.drive.hex(),
                ref.node,
                names[ref.node],
                votes=all(position.voting for position in of_drive),
                is_complete=all(position.data_complete for position in of_drive),
                share=len(of_drive) / len(partitions),
            )
            for ref, of_drive in held.items()
        ],
        moves=sum(position.is_moving for position in positions),
    )


async def _take_inventory(node: Node) -> Inventory:
    """Measures the drives. As in the status, a drive that is only catching up on recent writes counts as complete."""
    lag = await node.recent_writes.read_lag()
    inventory = await node.core.rebalancer.take_inventory()
    statuses, _ = node.recent_writes.apply(lag, list(inventory.statuses.values()))
    return attrs.evolve(inventory, statuses={status.drive: status for status in statuses})


async def _plan(context: AdminContext, request: PlanLayout) -> LayoutPlan:
    core = context.node.core
    await core.peers.refresh_drives()
    drives = await known_drives(context.node)
    remove = {find_known_drive(drives, name, core.me).ref.drive for name in request.remove}
    inventory = await _take_inventory(context.node)
    return await core.runtime.offload(partial(plan_layout, inventory, request.add, remove))


async def _apply(context: AdminContext, request: api.ApplyLayout) -> api.LayoutInfo:
    """Enters all new drives in the layout, after which the rebalancer moves data to them."""
    core = context.node.core
    await core.peers.refresh_drives()
    await core.rebalancer.list_drives()
    return await _get_layout(context, request)


@rechecking
async def _plan_code(context: AdminContext, request: PlanCode | ChangeCode) -> CodePlan:
    """Checks and forecasts a change of the erasure code. For ChangeCode, it also begins the change."""
    core = context.node.core
    profile = parse_profile(request.code)
    await core.peers.refresh_drives()
    inventory = await _take_inventory(context.node)
    target = Code(profile.k, profile.m)
    plan = await core.runtime.offload(partial(plan_code, inventory, target, force=request.force))
    drives = [(drive.ref.node, drive.status) for drive in await known_drives(context.node)]
    shared = list(find_shared_state_disks(context.node, drives))
    if not request.force and core.layout.code_change is None:  # going back is always possible
        for disk in shared:
            check_code(disk, target)
    if isinstance(request, ChangeCode):
        await core.rebalancer.change_code(target, inventory)
    of_state_disks = [warn_of_state_disk(disk, target) for disk in shared]
    return replace(plan, warnings=(*plan.warnings, *of_state_disks))


async def _list_history(
    context: AdminContext, _: api.ListLayoutHistory
) -> list[api.LayoutHistoryEntry]:
    history = context.node.layout.history
    return [api.LayoutHistoryEntry(change.epoch, change.at_ms, change.text) for change in history]


LAYOUT_OPERATIONS = (
    AdminOperation(api.GetLayout, _get_layout),
    AdminOperation(PlanLayout, _plan),
    AdminOperation(api.ApplyLayout, _apply),
    AdminOperation(PlanCode, _plan_code),
    AdminOperation(ChangeCode, _plan_code),
    AdminOperation(api.ListLayoutHistory, _list_history),
)

"""Handles the operations on drives. Whatever needs a drive's own file system is forwarded to the drive's node."""

from functools import partial
from pathlib import Path

import trio
from msgspec.structs import asdict, replace

from cluster.admin.api import drives as api
from cluster.admin.api.base import AdminError
from cluster.admin.known_drives import KnownDrive, describe_drive, find_known_drive, known_drives
from cluster.admin.replacement import (
    Replacement,
    is_replaceable,
    plan_replacement,
    start_replacement,
)
from cluster.admin.retirement import check_node_keeps_drive, check_retirement
from cluster.admin.service import AdminContext, AdminOperation
from cluster.admin.state_disks import check_disk_is_freed, check_new_drive
from cluster.base.errors import ConfigError, UnavailableError
from cluster.base.ids import DriveId, NodeId
from cluster.drive_lifecycle.readmission import readmit_running
from cluster.drives.drive import ANSWERING
from cluster.layout.names import name_of
from cluster.node.running import Node
from cluster.topology.changes.checked import as_checked, rechecking
from cluster.topology.changes.drive_list import cancel_retirement, is_retiring, set_drive_state
from cluster.topology.changes.members import require_imported

_NOT_REBUILT = (
    "some objects are only in MinIO's files, which are not rebuilt, so they do not regain their redundancy. Run "
    "`storectl node remove-minio-files` right after the replacement"
)


async def _find(node: Node, name: str) -> KnownDrive:
    return find_known_drive(await known_drives(node), name, node.core.me)


async def _list(context: AdminContext, _: api.ListDrives) -> list[api.DriveInfo]:
    layout = context.node.layout
    return [describe_drive(layout, drive) for drive in await known_drives(context.node)]


async def _get(context: AdminContext, request: api.GetDrive) -> api.DriveInfo:
    return describe_drive(context.node.layout, await _find(context.node, request.drive))


async def _clear_errors(context: AdminContext, request: api.ClearDriveErrors) -> api.DriveInfo:
    node = context.node
    ref = (await _find(context.node, request.drive)).ref
    if ref.node != node.core.me:
        return await context.forward(ref.node, api.ClearDriveErrors(ref.drive.hex()))
    if ref.drive in node.slots.keepers:
        await node.slots.clear_errors(ref.drive)
    return describe_drive(node.layout, await _find(node, ref.drive.hex()))


# -- replacement


def _choose_executor(
    context: AdminContext, old: KnownDrive, request: api.PlanDriveReplacement | api.ReplaceDrive
) -> NodeId:
    """Returns the node on which a replacement runs. Only that node's directories can become the new drive."""
    core = context.node.core
    is_directory = request.new.startswith("/")
    if request.node:
        if not is_directory:
            raise ConfigError("--node says where the new directory is, so name that directory too")
        return context.find_node(request.node)
    if core.is_up(old.ref.node):
        return old.ref.node
    if is_directory:
        raise UnavailableError(
            f"{old.name} belongs to node {old.node_name}, which is down, so {request.new} cannot be used there. Start "
            "that node, or use --node to name a directory of another node"
        )
    return core.me  # any node can give the position to an unused drive


async def _plan_here(
    node: Node,
    old: KnownDrive,
    request: api.PlanDriveReplacement | api.ReplaceDrive,
    reserved: tuple[str, ...] = (),
) -> Replacement:
    return await plan_replacement(
        node,
        old.ref.drive.hex(),
        request.new,
        force=request.force,
        accept_data_loss=request.accept_data_loss,
        reserved=reserved,
    )


async def _plan_one(
    context: AdminContext, old: KnownDrive, request: api.PlanDriveReplacement
) -> list[api.ReplacementPlan]:
    """Plans the replacement of one drive on the node that would carry it out. The result has one element."""
    node = context.node
    executor = _choose_executor(context, old, request)
    if executor != node.core.me:
        request = replace(request, old=old.ref.drive.hex(), node=request.node and str(executor))
        return (await context.forward(executor, request)).planned
    planned = await _plan_here(node, old, request, request.reserved)
    host = planned.unused.ref.node if planned.unused is not None else executor
    return [
        api.ReplacementPlan(
            old=describe_drive(node.layout, planned.old),
            new=describe_drive(node.layout, planned.unused) if planned.unused is not None else None,
            directory=str(planned.directory) if planned.directory is not None else None,
            node=host,
            node_name=name_of(node.layout, host),
            renews_index=planned.renews_index,
            tolerates_drives=planned.tolerates,
            tolerates_drives_then=planned.tolerates_then,
            warning=_NOT_REBUILT if node.layout.import_stage else "",
        )
    ]


async def _plan_replacement(
    context: AdminContext, request: api.PlanDriveReplacement
) -> api.ReplacementPlans:
    """Plans the replacement of the named drive or, if none is named, of every failed drive."""
    if request.old:
        old = await _find(context.node, request.old)
        return api.ReplacementPlans(await _plan_one(context, old, request), refused=[])
    if request.new or request.node:
        raise ConfigError("a new drive was named, so name the drive that it replaces too")
    plans = api.ReplacementPlans(planned=[], refused=[])
    for old in await known_drives(context.node):
        if not is_replaceable(context.node.layout, old) or old.status.state in ANSWERING:
            continue
        # Two replacements must not count on the same unused drive.
        taken = (*request.reserved, *(plan.new.drive for plan in plans.planned if plan.new))
        try:
            plans.planned.extend(await _plan_one(context, old, replace(request, reserved=taken)))
        except (ConfigError, AdminError) as error:
            if isinstance(error, AdminError) and error.status != 400:
                raise
            plans.refused.append(api.ReplacementRefusal(old.ref.drive.hex(), str(error)))
    return plans


async def _replace(context: AdminContext, request: api.ReplaceDrive) -> api.ReplacedDrive:
    node = context.node
    old = await _find(context.node, request.old)
    executor = _choose_executor(context, old, request)
    if executor != node.core.me:
        request = replace(request, old=old.ref.drive.hex(), node=request.node and str(executor))
        return await context.forward(executor, request)
    planned = await _plan_here(node, old, request)
    new = await start_replacement(node, planned)
    return api.ReplacedDrive(
        old=old.ref.drive.hex(),
        drive=new.drive.hex(),
        node=new.node,
        set=None if planned.position is None else 0,
        position=None if planned.position is None else planned.position.position,
        epoch=node.layout.epoch,
    )


# -- addition and retirement


async def _add(
    context: AdminContext, request: api.PlanDriveAddition | api.AddDrive
) -> api.NewDrive:
    """Checks a directory on the node that has it. For AddDrive, it also makes a drive of it."""
    node = context.node
    target = context.find_node(request.node)
    if target != node.core.me:
        return await context.forward(target, replace(request, node=""))
    directory = node.node_drives.locate(Path(request.directory))
    if not directory.is_absolute():
        raise ConfigError(f"{request.directory!r} is not an absolute path")
    await node.node_drives.check_directory(directory)
    if not request.force:
        await node.node_drives.check_index_disks(directory)
        await node.node_drives.check_mount(directory)
    new = api.NewDrive(
        node=target,
        node_name=name_of(node.layout, target),
        directory=str(directory),
        total_bytes=await node.node_drives.measure(directory),
        drive=None,
        warning=await check_new_drive(node, directory, force=request.force),
    )
    if request.is_change():
        new = replace(new, drive=(await node.node_drives.add(directory)).hex())
        await node.state_disk.refresh()
    return new


@rechecking
async def _retire(
    context: AdminContext, request: api.PlanDriveRetirement | api.RetireDrive
) -> api.DriveRetirement:
    """Checks that the store can do without a drive. For RetireDrive, it also marks the drive as retiring."""
    node = context.node
    drives = await known_drives(context.node)
    old = find_known_drive(drives, request.drive, node.core.me)
    listed = node.layout.entries.get(old.ref.drive)
    described = describe_drive(node.layout, old)
    has_begun = listed is not None and listed.state == "retiring"
    if not has_begun:
        require_imported(node.layout)
        checked = await check_retirement(node, [old.ref.drive], old.name, force=request.force)
        staying = [
            drive
            for drive in drives
            if drive.ref != old.ref and not is_retiring(checked, drive.ref.drive)
        ]
        check_node_keeps_drive(node, old, staying)
        if not request.force:
            check_disk_is_freed(old.status, old.node_name, [drive.status for drive in staying])
        if request.is_change():
            await node.core.rebalancer.list_drives()
            change = partial(set_drive_state, drives=[old.ref.drive], state="retiring")
            await node.core.agreement.propose(node.registers, as_checked(checked, change))
    return api.DriveRetirement(
        old=described, moves=len(node.layout.positions_of(old.ref.drive)), has_begun=has_begun
    )


async def _cancel_retirement(
    context: AdminContext, request: api.CancelDriveRetirement
) -> api.DriveInfo:
    drive = await _find(context.node, request.drive)
    change = partial(cancel_retirement, drive=drive.ref.drive)
    await context.node.core.agreement.propose(context.node.registers, change)
    return describe_drive(context.node.layout, drive)


# -- readmission


async def _readmit(context: AdminContext, request: api.ReadmitDrives) -> list[api.ReadmittedDrive]:
    node = context.node
    target = context.find_node(request.node)
    if target != node.core.me:
        return await context.forward(target, replace(request, node=""))
    if not request.drives:
        return await _readmit_here(node, list(node.slots.by_id))
    by_node: dict[NodeId, list[KnownDrive]] = {}
    drives = await known_drives(node)
    for drive in (find_known_drive(drives, name, target) for name in request.drives):
        if drive not in by_node.setdefault(drive.ref.node, []):
            by_node[drive.ref.node].append(drive)
    results: dict[NodeId, list[api.ReadmittedDrive]] = {}

    async def readmit_at(host: NodeId) -> None:
        ids = [drive.ref.drive for drive in by_node[host]]
        try:
            if host == target:
                results[host] = await _readmit_here(node, ids)
            else:
                forwarded = api.ReadmitDrives(tuple(drive.hex() for drive in ids))
                results[host] = await context.forward(host, forwarded)
        except (UnavailableError, AdminError) as error:  # the other nodes' results still count
            results[host] = [
                api.ReadmittedDrive(drive.ref.drive.hex(), drive.status.path, "refused", str(error))
                for drive in by_node[host]
            ]

    async with trio.open_nursery() as nursery:
        for host in by_node:
            nursery.start_soon(readmit_at, host)
    return [row for host in by_node for row in results[host]]


async def _readmit_here(node: Node, drives: list[DriveId]) -> list[api.ReadmittedDrive]:
    present = [drive for drive in drives if drive in node.slots.by_id]
    absent = [
        api.ReadmittedDrive(drive.hex(), "-", "refused", "its node no longer has this drive")
        for drive in drives
        if drive not in present
    ]
    results = await readmit_running(node.slots, present)
    return [api.ReadmittedDrive(**asdict(result)) for result in results] + absent


DRIVE_OPERATIONS = (
    AdminOperation(api.ListDrives, _list),
    AdminOperation(api.GetDrive, _get),
    AdminOperation(api.ClearDriveErrors, _clear_errors),
    AdminOperation(api.PlanDriveReplacement, _plan_replacement),
    AdminOperation(api.ReplaceDrive, _replace),
    AdminOperation(api.PlanDriveAddition, _add),
    AdminOperation(api.AddDrive, _add),
    AdminOperation(api.PlanDriveRetirement, _retire),
    AdminOperation(api.RetireDrive, _retire),
    AdminOperation(api.CancelDriveRetirement, _cancel_retirement),
    AdminOperation(api.ReadmitDrives, _readmit),
)

"""Moves the indexes of a node's drives, one with each request. Each request plans anew, so there is no job to lose."""

import os
from collections import Counter
from collections.abc import Mapping, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path

import trio
from msgspec.structs import replace

from cluster.admin.api import indexes as api
from cluster.admin.index_plan import (
    DEPENDENCE,
    Targets,
    choose_targets,
    expect_index_disks,
    is_in_place,
    judge_targets,
    label_disks,
)
from cluster.admin.known_drives import find_known_drive, known_drives
from cluster.admin.service import AdminContext, AdminOperation
from cluster.base.errors import ConfigError, UnavailableError
from cluster.base.ids import DriveId
from cluster.base.presence import is_dir
from cluster.drives.drive import ANSWERING, DriveState, IndexStatus
from cluster.engine.local.drive import LocalDrive
from cluster.engine.local.file_system.directory_calls import call_for_directories
from cluster.engine.local.space.free_space import FreeSpace
from cluster.healing.rebalance.inventory import Inventory
from cluster.layout.names import name_of
from cluster.node.running import Node
from cluster.state.locations import only_directories
from cluster.topology.changes.refusals import WrongStepError
from cluster.topology.index_disks import depends_on_one, set_index_disks
from cluster.topology.outcome import as_repaired
from cluster.topology.stopping import describe_shortfall

_Request = api.PlanIndexMoves | api.MoveIndexes
_WAIT_SECONDS = 15.0  # for a move, before the request is answered
_OUTAGE = (
    "requests fail while an index is being copied, because the store cannot do without its drive"
)


async def _plan_or_move(context: AdminContext, request: _Request) -> api.IndexMoves:
    """Runs the request on the node that has the drives. While an index is being copied, it only reports that."""
    node = context.node
    host = context.find_node(request.node)
    known = await known_drives(node) if request.drives else []
    refs = [find_known_drive(known, name, host).ref for name in request.drives]
    hosts = {ref.node for ref in refs}
    if len(hosts) > 1:
        raise ConfigError(
            "these drives belong to several nodes: move the indexes of one node at a time"
        )
    if hosts:
        [host] = hosts
    if host != node.core.me:
        return await context.forward(
            host, replace(request, node="", drives=tuple(ref.drive.hex() for ref in refs))
        )
    if request.is_change():
        await _wait_for_copy(node)
    if moving := _describe_moving(node):
        return api.IndexMoves(
            node_name=name_of(node.layout, host), moves=[], warnings=[], activity=moving
        )
    chosen = [ref.drive for ref in refs]
    if not chosen:
        chosen = [drive.drive_id for drive in node.slots.drives if isinstance(drive.root, Path)]
    return await _advance(node, request, chosen)


async def _advance(node: Node, request: _Request, chosen: Sequence[DriveId]) -> api.IndexMoves:
    """Plans where the indexes of the `chosen` drives belong, and returns the moves that are still pending.

    For MoveIndexes, it also begins the first of them. Raises ConfigError if space is lacking or a risk is not accepted.
    """
    core = node.core
    directories = await core.runtime.offload(partial(_measure_directories, node, request))
    inventory = await core.rebalancer.take_inventory()
    statuses = inventory.statuses
    try:
        drives = {drive: _find_serving(node, inventory, drive) for drive in chosen}
    except UnavailableError:
        if not request.is_change():
            raise
        name = name_of(node.layout, core.me)
        activity = "waiting for a busy drive to answer"
        return api.IndexMoves(node_name=name, moves=[], warnings=[], activity=activity)
    targets = choose_targets(
        [statuses[drive] for drive in node.slots.by_id if drive in statuses], chosen, directories
    )
    pending = {
        drive: target
        for drive, target in targets.items()
        if not is_in_place(statuses[drive], target)
    }
    _check_space(node, inventory, drives, pending)
    labels = label_disks(inventory, core.me, targets)
    risks, moved_bytes = await _check_risks(node, request, inventory, targets, pending, labels)
    activity = ""
    if request.is_change():
        # The planner learns of a disk before an index arrives there, and forgets it only after the index has left.
        labels_to_record = {
            drive: label for drive, label in labels.items() if label or drive not in pending
        }
        await _record_labels(node, labels_to_record)
        if pending:
            activity = await _begin_next(node, inventory, pending, risks)
    moves = [
        api.IndexMove(
            drive.hex(),
            statuses[drive].path,
            target.directory if target else None,
            drives[drive].directory.free_pages.file_bytes,
        )
        for drive, target in pending.items()
    ]
    return api.IndexMoves(
        node_name=name_of(node.layout, core.me),
        moves=moves,
        moved_bytes=moved_bytes,
        warnings=risks + await core.runtime.offload(partial(_warn_of_system_disk, node, pending)),
        activity=activity,
    )


async def _check_risks(
    node: Node,
    request: _Request,
    inventory: Inventory,
    targets: Targets,
    pending: Targets,
    labels: Mapping[DriveId, int],
) -> tuple[list[str], int]:
    """Returns the risks of the `pending` moves, and the bytes of shards that the planner moves because of them.

    Raises ConfigError if there is a risk that the request does not accept.
    """
    risks = []
    moved_bytes = 0
    if pending and not request.back:
        judge = partial(judge_targets, inventory, targets, labels)
        is_dependent, moved_bytes = await node.core.runtime.offload(judge)
        if is_dependent:
            risks.append(DEPENDENCE)
    repaired = as_repaired(inventory.layout)
    if any(describe_shortfall(repaired, {drive}) for drive in pending):
        risks.append(_OUTAGE)
    if risks and not request.force:
        advice = "To accept the risk, use --force"
        if DEPENDENCE in risks:
            advice = f"Use more disks for the indexes, or move fewer of them. {advice}"
        raise ConfigError(f"{', and '.join(risks)}. {advice}")
    return risks, moved_bytes


def _find_serving(node: Node, inventory: Inventory, drive: DriveId) -> LocalDrive:
    """Returns a drive of this node.

    Raises ConfigError if it is out of service, and UnavailableError if it is slow.
    """
    serving = node.slots.by_id.get(drive)
    if not isinstance(serving, LocalDrive) or serving.state not in ANSWERING:
        raise ConfigError(
            f"drive {drive.hex()[:8]} is not a directory in service, so its index cannot be moved: see "
            "`storectl drive list`, or name only the other drives"
        )
    if drive not in inventory.statuses:
        raise UnavailableError(f"{serving.root} has not answered in time: try again")
    return serving


def _measure_directories(node: Node, request: _Request) -> list[IndexStatus]:
    """Returns the directories to which the indexes may go, or none for the way back. Blocking."""
    directories = node.slots.settings.index_directories
    files = node.slots.files
    if request.back:
        if request.to:
            raise ConfigError("give either --to or --back")
        return []
    if not directories or (request.to and Path(request.to) not in directories):
        raise ConfigError(
            f"name {request.to or 'a directory on each SSD'} in node.index_directories, and restart the node"
        )

    def measure(path: Path) -> IndexStatus:
        if any(map(path.is_relative_to, only_directories(node.plan.directories))):
            raise ConfigError(f"{path} is within a drive: choose a separate directory")
        with suppress(OSError):
            if is_dir(path) and os.access(path, os.W_OK):
                return IndexStatus(str(path), files.disk_id(path), *files.free_bytes(path))
        raise ConfigError(f"{path} is not a writable directory: mount its disk, and create it")

    wanted = [Path(request.to)] if request.to else directories
    measured = call_for_directories(measure, wanted)
    for path in wanted:
        if path not in measured:
            raise UnavailableError(f"the disk of {path} does not answer")
    return [measured[path] for path in wanted]


def _warn_of_system_disk(node: Node, pending: Targets) -> list[str]:
    """Names the targets that may be empty mount points, where a later mount would hide the indexes. Blocking."""
    system = node.slots.files.disk_id(Path("/"))
    if system == 0:  # the disk is unknown
        return []
    return [
        f"{directory} is on the system disk. If an SSD belongs there, mount it first"
        for directory in sorted(
            {target.directory for target in pending.values() if target and target.disk == system}
        )
    ]


def _check_space(
    node: Node, inventory: Inventory, drives: Mapping[DriveId, LocalDrive], pending: Targets
) -> None:
    """Raises ConfigError unless each destination has space for all pending indexes, beside its reserve."""
    settings = node.slots.settings
    needed = Counter[str]()
    for drive, target in pending.items():
        path = target.directory if target else str(drives[drive].root)
        needed[path] += drives[drive].directory.free_pages.file_bytes
        space = FreeSpace(
            min_free_bytes=settings.min_free_bytes, min_free_ratio=settings.min_free_ratio
        )
        if usage := target or inventory.usage.get(drive):
            space.update(usage.total, usage.free, 0)
        if not space.reserve(needed[path]):
            raise ConfigError(
                f"{path} has no space for {needed[path] / 1e6:,.1f} MB of indexes beside its reserve"
            )


async def _record_labels(node: Node, labels: Mapping[DriveId, int]) -> None:
    """Stores in the layout which disk has the index of each drive (see `label_disks`), unless it says so already."""
    if any(label and drive not in node.layout.entries for drive, label in labels.items()):
        await node.core.rebalancer.list_drives()
    with suppress(WrongStepError):
        set_index_disks(node.layout, labels)  # it raises if there is nothing to propose
        await node.core.agreement.propose(node.registers, partial(set_index_disks, labels=labels))


async def _begin_next(
    node: Node, inventory: Inventory, pending: Targets, accepted_risks: Sequence[str]
) -> str:
    """Begins the first pending move unless it has to wait, and returns a phrase that says what is going on.

    Unless the operator has accepted the respective risk, a move waits until the shards are placed so that the store
    survives the loss of the target's disk, and until the store can do without the drive during the copy.
    """
    drive, target = next(iter(pending.items()))
    if target and DEPENDENCE not in accepted_risks:
        disks_now = expect_index_disks(inventory, {})
        disks_afterwards = expect_index_disks(inventory, {drive: target})
        layout = node.layout
        if layout.has_moves or (
            depends_on_one(layout, disks_afterwards) and not depends_on_one(layout, disks_now)
        ):
            with trio.move_on_after(_WAIT_SECONDS):
                await node.core.agreement.wait_changed()
            return "waiting until the planned moves of shards have ended (see `storectl cluster status`)"
    obstacle = (
        None if _OUTAGE in accepted_risks else await node.core.maintenance.release_drive(drive)
    )
    if obstacle is not None:
        return f"drive {drive.hex()[:8]} cannot leave service yet: {obstacle.reason}"
    if not _describe_moving(node):
        serving = _find_serving(node, inventory, drive)
        node.slots.keepers[drive].move_index(serving, Path(target.directory) if target else None)
    return _describe_moving(node)


def _describe_moving(node: Node) -> str:
    """Returns a phrase that names a drive of any node whose index is being copied, or an empty string."""
    for ref in node.core.rebalancer.known_drives():
        if node.core.layout_drives.drive(ref).state is DriveState.MOVING:
            return f"copying the index of drive {ref.drive.hex()[:8]}"
    return ""


async def _wait_for_copy(node: Node) -> None:
    """Waits a while for a move on this node. Raises ConfigError, once, if the last one has failed."""
    with trio.move_on_after(_WAIT_SECONDS):
        while any(drive.state is DriveState.MOVING for drive in node.slots.drives):
            await node.slots.wait_changed()
    for keeper in node.slots.keepers.values():
        if failure := keeper.move_failure:
            keeper.move_failure = ""
            raise ConfigError(
                f"the last move of the index of {keeper.location} has failed: {failure}"
            )


INDEX_OPERATIONS = (
    AdminOperation(api.PlanIndexMoves, _plan_or_move),
    AdminOperation(api.MoveIndexes, _plan_or_move),
)

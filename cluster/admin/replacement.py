"""Replaces a failed drive with an empty one.

A replacement is first planned, without any change, so that the operator can review it. It is then recorded in the
layout, and so continues across restarts: the new drive copies the object metadata, begins to vote, and gets its shards.
Until then, the old drive can usually still return and serve its shards (cluster.admin.replaced_drives).
"""

from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path

import msgspec

from cluster.admin.index_plan import DEPENDENCE
from cluster.admin.known_drives import (
    KnownDrive,
    find_known_drive,
    known_drives,
)
from cluster.base.errors import ConfigError, UnavailableError
from cluster.base.ids import DriveId
from cluster.drives.drive import ANSWERING, DriveState
from cluster.layout.document import Layout
from cluster.layout.members import DriveEntry
from cluster.layout.partitions import SYSTEM, DriveRef
from cluster.node.mounts import require_mounted
from cluster.node.recovery_advice import LAST_RESORT
from cluster.node.running import Node
from cluster.topology.changes.drive_list import is_retiring, replace_everywhere
from cluster.topology.changes.positions import (
    PositionRef,
    find_positions,
)
from cluster.topology.index_disks import becomes_dependent
from cluster.topology.tolerance import tolerates

_ANY_DRIVE = DriveId(b"\xff" * 16)  # stands for a drive that has yet to be formatted
_LAST_INDEX = (
    "the index of {name} would be removed, and too few other drives are in service to rebuild it. Bring others back "
    "first (`storectl drive readmit --all`; if they were rolled back, `storectl cluster recover`). If they are "
    "permanently lost, copy the objects out with `storectl salvage`, and then use --accept-data-loss"
)


class Replacement(msgspec.Struct, frozen=True, kw_only=True):
    """A replacement that is possible now. Either `directory` or `unused` becomes the new drive."""

    old: KnownDrive
    # One of its positions, or None if the other drives have taken them all.
    position: PositionRef | None
    directory: Path | None  # on this node
    unused: KnownDrive | None
    change: Callable[[Layout, DriveRef], Layout]  # gives the old drive's positions to the new drive
    tolerates: int  # further losses of drives until the rebuild ends; -1: some writes fail
    tolerates_then: int  # the same after the rebuild
    renews_index: bool  # the directory is that of the faulty drive, and keeps its shard files
    keeps_old: bool  # the old drive stays in its node until the rebuild ends, in case it returns


async def plan_replacement(
    node: Node,
    old: str,
    new: str = "",
    *,
    force: bool = False,
    accept_data_loss: bool = False,
    reserved: Collection[str] = (),
    is_checked: bool = False,
) -> Replacement:
    """Chooses the new drive, and checks that it can take over from the drive `old`. Nothing is changed.

    `new` is a directory of this node or the id of an unused drive, and by default the path of `old`. `force` also
    replaces a working drive, and skips the checks of the new one's disk. `reserved` has the ids of unused drives that
    other replacements will take. With `is_checked`, the caller knows that the new disk is mounted, and that no object
    needs the old one.

    Raises ConfigError, NotFoundError, and UnavailableError if the system set has no quorum.
    """
    drives = await known_drives(node)
    failed = find_known_drive(drives, old, node.core.me)
    if lost_quorum := node.core.describe_lost_quorum(SYSTEM):
        raise UnavailableError(f"{lost_quorum}, so no drive can be replaced. {LAST_RESORT}")
    _check_old(node.layout, failed, force=force)
    candidates = [drive for drive in drives if drive.ref.drive.hex() not in reserved]
    directory, unused = await _choose_new(node, candidates, failed, new)
    change = partial(
        _assign_position, old=failed.ref.drive, force=force, accept_data_loss=accept_data_loss
    )
    new_ref = unused.ref if unused is not None else DriveRef(_ANY_DRIVE, node.core.me)
    changed = change(node.layout, new_ref)
    if not force and becomes_dependent(node.layout, changed):
        raise ConfigError(
            f"with that drive, {DEPENDENCE}: move its index back first, or use --force"
        )
    renews_index = False
    if directory is not None:
        renews_index = await _check_directory(
            node, directory, failed, force=force, checks_mount=not is_checked
        )
    down = {drive.ref.drive for drive in drives if drive.status.state not in ANSWERING}
    tolerance_meanwhile = tolerates(changed, down | {new_ref.drive}, objects_only=True).drives
    down_afterwards = down - {failed.ref.drive}
    tolerance_afterwards = tolerates(node.layout, down_afterwards, objects_only=True).drives
    if node.layout.import_stage:  # as in the status
        tolerance_meanwhile = min(tolerance_meanwhile, 0)
        tolerance_afterwards = min(tolerance_afterwards, 0)
    is_loss_accepted = accept_data_loss or failed.ref.drive in node.layout.given_up
    if renews_index and tolerance_meanwhile < 0 and not is_loss_accepted:
        raise ConfigError(_LAST_INDEX.format(name=failed.name))
    if failed.position is not None and not (is_checked or renews_index or is_loss_accepted):
        await _check_dispensable(node, failed)
    may_return = tolerance_meanwhile >= 0 and not (renews_index or is_loss_accepted)
    return Replacement(
        old=failed,
        position=failed.position,
        directory=directory,
        unused=unused,
        change=change,
        renews_index=renews_index,
        keeps_old=may_return and _can_wait_for_return(node.layout, failed.ref.drive),
        tolerates=tolerance_meanwhile,
        tolerates_then=tolerance_afterwards,
    )


def _check_old(layout: Layout, old: KnownDrive, *, force: bool) -> None:
    """Raises ConfigError for a drive that holds nothing or, without `force`, has not failed."""
    if not is_replaceable(layout, old):
        raise ConfigError(f"{old.name} holds no objects, so there is nothing to replace")
    if old.status.state in ANSWERING and not force:
        raise ConfigError(
            f"{old.name} is still working (it is {old.status.state.value}). Use `storectl drive retire` to empty "
            "it without losing redundancy, or --force to replace it as if it had failed"
        )
    if old.status.state is DriveState.MOVING and not force:
        raise ConfigError(f"{old.name} returns by itself when its index has been moved")


async def _check_dispensable(node: Node, old: KnownDrive) -> None:
    """Raises ConfigError unless the other drives are shown to have every object.

    A rebuild does not wait for a replaced drive, and the layout does not show which shards recent writes have left out.
    """
    if not await node.core.stop_gate.can_lose([old.ref.drive]):
        raise ConfigError(
            f"data would be lost, because some objects may need {old.name}. Bring it and the other absent drives "
            "back. If it is lost for good, use --accept-data-loss"
        )


async def _check_directory(
    node: Node, directory: Path, failed: KnownDrive, *, force: bool, checks_mount: bool
) -> bool:
    """Raises ConfigError unless a directory can become the new drive. Returns whether it is that of the failed one."""
    renews_index = await node.node_drives.check_directory(directory, failed.ref.drive)
    await _check_size(node, directory, failed)
    if not force and checks_mount:
        await require_mounted(node.core, directory)
    if not force and not renews_index:
        await node.node_drives.check_index_disks(directory)
        if checks_mount:
            await node.node_drives.check_mount(directory)
    return renews_index


def is_replaceable(layout: Layout, drive: KnownDrive) -> bool:
    """Returns whether a drive holds data, or did so until it failed and was rebuilt on the others."""
    listed = layout.entries.get(drive.ref.drive)
    return drive.position is not None or (listed is not None and listed.state == "failed")


def _can_wait_for_return(layout: Layout, old: DriveId) -> bool:
    """Returns whether a drive has data, and is in no change of quorums that could end only when it is gone for good."""
    partitions = [partition for partition, _ in layout.positions_of(old)]
    if layout.system_next or layout.system_previous:
        return False
    return bool(partitions) and not any(partition.has_joint_quorum for partition in partitions)


def _assign_position(
    layout: Layout,
    new: DriveRef,
    *,
    old: DriveId,
    force: bool,
    accept_data_loss: bool,
) -> Layout:
    """Returns the layout in which `new` takes over all positions of `old`.

    It runs again on the latest layout when the change is proposed. Raises ConfigError if another replacement was
    faster.
    """
    held = find_positions(layout, old)
    old_entry = layout.entries.get(old)
    if not held and (old_entry is None or old_entry.state != "failed"):
        raise ConfigError(f"drive {old.hex()[:8]} has been replaced in the meantime")
    # The new drive is measured soon. Until then, it counts as large as the old one.
    sized_like = layout.entries.get(new.drive) or old_entry
    new_entry = DriveEntry(
        new.drive,
        new.node,
        sized_like.capacity if sized_like is not None else 1,
        index_disk=layout.index_disks.get(new.drive, 0),
    )
    return replace_everywhere(
        layout, old, new_entry, force=force, accept_data_loss=accept_data_loss
    )


async def _choose_new(
    node: Node, drives: Sequence[KnownDrive], failed: KnownDrive, new: str
) -> tuple[Path | None, KnownDrive | None]:
    """Returns either a directory of this node that is to be formatted, or an unused drive. The other is None.

    `new` is what the operator has named: a path, the id of a drive, or nothing, which means the path of the failed
    drive. Raises ConfigError and NotFoundError.
    """
    me = node.core.me
    # A replaced drive has no position either, in the moment before its node removes it.
    staying = [drive for drive in drives if not is_retiring(node.layout, drive.ref.drive)]
    candidates = [drive for drive in staying if drive.role == "free" and drive.ref != failed.ref]
    if new and not new.startswith("/"):
        unused = find_known_drive(candidates, new, me)
        await _check_unused(node, unused)
        return None, unused
    problem = "has no path for it" if failed.ref.node == me else "is down"
    why = f"its node {failed.node_name} {problem}"
    directory = node.node_drives.locate(Path(new or failed.status.path))
    can_reuse_path = failed.ref.node == me and directory in node.slots.plan.directories
    if new or can_reuse_path:
        # The directory may have been formatted already, by `drive add` or by an earlier attempt.
        for drive in candidates:
            if drive.ref.node == me and drive.status.path == str(directory):
                await _check_unused(node, drive)
                return None, drive
        try:
            await node.node_drives.check_directory(directory, failed.ref.drive)
            return directory, None
        except ConfigError as error:
            if new:
                raise
            why = str(error)
    raise ConfigError(
        f"{failed.name} cannot be replaced, because {why}. Mount an empty disk, and run "
        f"`storectl drive replace {failed.ref.drive.hex()[:8]} DIRECTORY`; add --node if the disk is on another node. "
        "To rebuild its data on the drives that the store has, use `storectl drive retire` or `storectl node retire`"
    )


async def _check_unused(node: Node, unused: KnownDrive) -> None:
    """Refuses a drive that has old rows, because these would bring deleted data back."""
    if not await node.core.spreader.is_fresh(unused.ref):
        raise ConfigError(
            f"{unused.name} does not answer, or has held data before: empty its directory, and add it again"
        )


async def _check_size(node: Node, directory: Path, failed: KnownDrive) -> None:
    """Refuses a file system that cannot hold the data of the failed drive."""
    total_bytes = await node.node_drives.measure(directory)
    inventory = await node.core.rebalancer.take_inventory()
    positions = inventory.layout.positions_of(failed.ref.drive)
    needed_bytes = sum(inventory.position_bytes(partition) for partition, _ in positions)
    if 0 < total_bytes < needed_bytes:  # 0: the file system reports no size
        raise ConfigError(
            f"{directory} is too small: it has {total_bytes / 1e9:.1f} GB, and the data of {failed.name} needs about "
            f"{needed_bytes / 1e9:.1f} GB"
        )


async def start_replacement(node: Node, planned: Replacement) -> DriveRef:
    """Gives the position of the failed drive to the new one, and returns the new drive. Raises ClusterError.

    If the layout cannot be changed now, the new drive remains in its node, and the operation can be repeated.
    """
    if planned.unused is not None:
        new = planned.unused.ref
    else:
        assert planned.directory is not None
        added = await node.node_drives.add(planned.directory, planned.old.ref.drive)
        new = DriveRef(added, node.core.me)
    await node.core.agreement.propose(node.registers, lambda now: planned.change(now, new))
    if planned.old.status.state not in ANSWERING and not planned.keeps_old:
        # If this fails, or the drive is on another node, it is removed when the rebuild has ended.
        with suppress(ConfigError):
            await node.node_drives.remove(planned.old.ref.drive)
    return new

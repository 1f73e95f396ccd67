"""Replaces a dead drive by an empty one, as an operator wants it.

A replacement is planned first, without any change, so that the operator can be told what it means. Then the layout
keeps it: the new drive copies the records, votes, and gets its shards, whoever restarts meanwhile.
"""

from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path

import msgspec

from cluster.admin.known_drives import (
    KnownDrive,
    find_known_drive,
    known_drives,
    most_used,
    roomy_spares,
)
from cluster.base.errors import ConfigError, UnavailableError
from cluster.base.ids import DriveId
from cluster.drives.drive import ANSWERING
from cluster.layout.document import SYSTEM, DriveRef, Layout
from cluster.node.recovery_advice import LAST_RESORT
from cluster.node.running import Node
from cluster.topology.changes.positions import (
    PositionRef,
    begin_replacement,
    find_place,
    position_at,
)
from cluster.topology.spares import choose_successors
from cluster.topology.tolerance import set_tolerates

_ANY_DRIVE = DriveId(b"\xff" * 16)  # stands for a drive that is yet to be formatted


class Replacement(msgspec.Struct, frozen=True, kw_only=True):
    """A replacement that is possible now."""

    old: KnownDrive
    place: PositionRef
    folder: Path | None  # becomes the new drive; None: `spare` does
    spare: KnownDrive | None
    change: Callable[[Layout, DriveRef], Layout]
    tolerates: int  # drives that the set may still lose until the new one is filled; -1: it takes no writes
    tolerates_then: int
    renews_index: bool  # the faulty drive's own folder becomes the new drive, and keeps its shards


async def plan_replacement(
    node: Node,
    old: str,
    new: str = "",
    *,
    force: bool = False,
    accept_data_loss: bool = False,
    taken: Collection[DriveRef] = (),
) -> Replacement:
    """Chooses the new drive, and checks that it can take over. Changes nothing. Raises ConfigError, NotFoundError.

    `force`: also for a drive that works, for a folder that is no mount point, and where a machine would have too many
    drives of the set. `taken`: free drives that other plans use.
    """
    drives = await known_drives(node)
    dead = find_known_drive(drives, old, node.core.me)
    lost = node.core.describe_lost_quorum(SYSTEM)
    if lost:
        raise UnavailableError(f"{lost}, so no drive can be replaced. {LAST_RESORT}")
    if dead.place is None:
        raise ConfigError(f"{dead.name} has no place in a set: there is nothing to replace")
    if dead.status.state in ANSWERING and not force:
        raise ConfigError(
            f"{dead.name} works, it is {dead.status.state.value}: `storectl drive retire` empties it first, and no data "
            "lacks a shard meanwhile. --force replaces it as if it were dead"
        )
    learner = position_at(node.layout, dead.place).learner
    if learner is not None and not new:
        raise ConfigError(
            f"drive {learner.drive.hex()[:8]} is about to take the place of {dead.name}: name another one to change that"
        )
    folder, spare = await _choose_new(node, [d for d in drives if d.ref not in taken], dead, new)
    change = partial(
        _give_place,
        place=dead.place,
        old=dead.ref.drive,
        force=force,
        accept_data_loss=accept_data_loss,
    )
    ref = spare.ref if spare is not None else DriveRef(_ANY_DRIVE, node.core.me)
    changed = change(node.layout, ref)
    renews_index = False
    if folder is not None:
        renews_index = await node.node_drives.check_folder(folder, dead.ref.drive)
        await _refuse_small_folder(node, folder, drives, dead.place.set_id)
        if not force and not renews_index:
            await node.node_drives.check_mount(folder)
    down = {one.ref.drive for one in drives if one.status.state not in ANSWERING}
    tolerates = set_tolerates(changed, dead.place.set_id, down | {ref.drive}).drives
    is_given_up = position_at(node.layout, dead.place).recovery == "lost"
    if renews_index and tolerates < 0 and not (accept_data_loss or is_given_up):
        raise ConfigError(
            f"the index of {dead.name} would be removed, and too few drives of set {dead.place.set_id} are in service to "
            "rebuild it. Bring others back first (`storectl drive readmit --all`; if they were rolled back, "
            "`storectl cluster recover`); if they are lost for good, copy the objects out with `storectl salvage`, and "
            "then give --accept-data-loss"
        )
    return Replacement(
        old=dead, place=dead.place, folder=folder, spare=spare, change=change,
        renews_index=renews_index, tolerates=tolerates,
        tolerates_then=set_tolerates(node.layout, dead.place.set_id, down - {dead.ref.drive}).drives,
    )  # fmt: skip


async def plan_replacements(node: Node) -> tuple[list[Replacement], dict[DriveId, str]]:
    """Plans the replacement of every dead drive. Also returns why some cannot be replaced."""
    planned, refused = list[Replacement](), {}
    for drive in await known_drives(node):
        if drive.place is not None and drive.status.state not in ANSWERING:
            taken = {one.spare.ref for one in planned if one.spare is not None}
            try:
                planned.append(await plan_replacement(node, drive.ref.drive.hex(), taken=taken))
            except ConfigError as error:
                refused[drive.ref.drive] = str(error)
    return planned, refused


def _give_place(
    layout: Layout,
    new: DriveRef,
    *,
    place: PositionRef,
    old: DriveId,
    force: bool,
    accept_data_loss: bool,
) -> Layout:
    if find_place(layout, old) != place:
        raise ConfigError(f"drive {old.hex()[:8]} was replaced meanwhile")
    return begin_replacement(layout, place, new, force=force, accept_data_loss=accept_data_loss)


async def _choose_new(
    node: Node, drives: Sequence[KnownDrive], dead: KnownDrive, new: str
) -> tuple[Path | None, KnownDrive | None]:
    """Chooses a folder of this node, or a free drive. Raises ConfigError, NotFoundError."""
    me, free = node.core.me, [one for one in drives if one.role == "free"]
    if new and not new.startswith("/"):
        spare = find_known_drive(free, new, me)
        await _refuse_used_drive(node, spare)
        return None, spare
    why = f"no empty directory was named on its node {dead.node_name}"
    if new or (dead.ref.node == me and dead.status.path != "-"):
        folder = Path(new or dead.status.path)
        for one in free:
            if one.ref.node == me and one.status.path == str(folder):
                await _refuse_used_drive(node, one)
                return None, one
        try:
            await node.node_drives.check_folder(folder, dead.ref.drive)
            return folder, None
        except ConfigError as error:
            if new:
                raise
            why = str(error)
    assert dead.place is not None
    spares = roomy_spares(node.layout, drives, dead.place.set_id)
    fresh = await node.core.healing.growth.choose_fresh(spares)
    chosen = choose_successors(node.layout, [dead.ref.drive], fresh).chosen
    for one in free:
        if one.ref in chosen.values():
            return None, one
    raise ConfigError(
        f"{dead.name} cannot be replaced, because there is no spare drive and {why}. Mount an empty disk, and run "
        f"`storectl drive replace {dead.ref.drive.hex()[:8]} FOLDER` on the node that has it"
    )


async def _refuse_used_drive(node: Node, spare: KnownDrive) -> None:
    """A drive with old rows would bring deleted data back."""
    free = {spare.ref.node: [spare.ref.drive]}
    if not (await node.core.healing.growth.choose_fresh(free)).get(spare.ref.node):
        raise ConfigError(
            f"{spare.name} does not answer, or has held data before: empty its folder, and add it anew"
        )


async def _refuse_small_folder(
    node: Node, folder: Path, drives: Sequence[KnownDrive], set_id: int
) -> None:
    """Refuses a file system that cannot hold what the other drives of the set hold."""
    total, least = await node.node_drives.measure(folder), most_used(drives, set_id)
    if 0 < total < least:  # 0: the file system reports no size
        raise ConfigError(
            f"{folder} is too small: it has {total / 1e9:.1f} GB, and the other drives of set {set_id} hold up to "
            f"{least / 1e9:.1f} GB"
        )


async def replace(node: Node, planned: Replacement) -> DriveRef:
    """Gives the place of the dead drive to the new one, and returns that. Raises ClusterError.

    If the layout cannot be changed now, the new drive stays as a free one, and the command can be repeated.
    """
    if planned.spare is not None:
        new = planned.spare.ref
    else:
        assert planned.folder is not None
        added = await node.node_drives.add(planned.folder, planned.old.ref.drive)
        new = DriveRef(added, node.core.me)
    await node.core.agreement.propose(node.table, lambda now: planned.change(now, new))
    if planned.old.status.state not in ANSWERING:
        with suppress(ConfigError):  # then it is let go when the new drive has everything
            await node.node_drives.remove(planned.old.ref.drive)  # if it is one of this node
    return new

"""Empties drives and nodes that an operator wants to take out, while clients go on.

A drive's place moves to a free drive, which copies the records and gets its shards. Until it has all, the old drive
serves them: nothing lacks a shard meanwhile, and nothing is deleted before. The layout keeps what is under way.
"""

from collections.abc import Collection
from functools import partial

import msgspec

from cluster.admin.known_drives import KnownDrive, find_known_drive, known_drives, roomy_spares
from cluster.base.errors import ConfigError, UnavailableError
from cluster.base.ids import DriveId, NodeId
from cluster.drives.drive import ANSWERING
from cluster.layout.document import SYSTEM, DriveRef, Layout
from cluster.layout.names import name_of
from cluster.node.recovery_advice import LAST_RESORT
from cluster.node.running import Node
from cluster.topology.changes.members import set_node_state, uses_of
from cluster.topology.changes.positions import PositionRef, begin_move, cancel_move, find_place
from cluster.topology.growth import FreeDrives
from cluster.topology.spares import choose_successors
from cluster.topology.tolerance import set_tolerates


class DriveRetirement(msgspec.Struct, frozen=True, kw_only=True):
    """A drive that can be retired now. `new` gets its place; None: it has none, and is let go at once."""

    drive: KnownDrive
    new: DriveRef | None
    has_begun: bool = False  # by an earlier command


async def plan_drive_retirement(node: Node, name: str) -> DriveRetirement:
    """Chooses the free drive that takes over. Changes nothing. Raises ConfigError, NotFoundError."""
    drives = await known_drives(node)
    drive = find_known_drive(drives, name, node.core.me)
    if drive.role == "free":
        if drive.ref.node != node.core.me:
            raise ConfigError(
                f"{drive.name} is free: run the command on its node {drive.node_name}"
            )
        return DriveRetirement(drive=drive, new=None)
    successor = _find_successor(node.layout, drive.ref)
    if successor is not None:
        return DriveRetirement(drive=drive, new=successor, has_begun=True)
    if drive.place is None:
        raise ConfigError(f"{drive.name} is about to get a place: retire it afterwards")
    if drive.status.state not in ANSWERING:
        raise ConfigError(
            f"{drive.name} is {drive.status.state.value}, and cannot be emptied: `storectl drive replace` gives its place "
            "to an empty one"
        )
    chosen = await _choose(
        node, [drive.ref.drive], roomy_spares(node.layout, drives, drive.place.set_id)
    )
    new = chosen[drive.place]
    begin_move(node.layout, drive.place, new)  # raises what stands against it
    return DriveRetirement(drive=drive, new=new)


def _find_successor(layout: Layout, old: DriveRef) -> DriveRef | None:
    """Finds the drive that is taking over from a retired one; None: there is none."""
    for erasure_set in layout.sets:
        for position in erasure_set.positions:
            if position.ref == old:
                return position.learner
            if position.previous == old:
                return position.ref
    return None


async def _choose(
    node: Node, leaving: Collection[DriveId], free: FreeDrives
) -> dict[PositionRef, DriveRef]:
    """Chooses free drives for the places of the leaving ones. Raises ConfigError where they do not suffice."""
    fresh = await node.core.healing.growth.choose_fresh(free)
    found = choose_successors(node.layout, leaving, fresh)
    if found.lacking:
        count = len(found.lacking)
        more = "an empty drive" if count == 1 else f"{count} empty drives"
        places = ", ".join(map(str, found.lacking[:3])) + (" and others" if count > 3 else "")
        where = "`storectl drive add FOLDER`"
        if len(node.layout.nodes) > 1:
            where += " on other nodes, or let another node join"
            most = node.layout.code_of(found.lacking[0].set_id).m
            where += f"; at most {most} drives of a set may be on one machine"
        raise ConfigError(f"there is no free drive for {places}: add {more} by {where}")
    return dict(found.chosen)


async def retire_drive(node: Node, planned: DriveRetirement) -> None:
    """Begins to empty the drive. Raises ClusterError."""
    drive, new = planned.drive.ref.drive, planned.new
    if planned.has_begun:
        return
    if new is None:
        await node.node_drives.remove(drive)
        return

    def change(layout: Layout) -> Layout:
        place = find_place(layout, drive)
        if place is None:
            raise ConfigError(f"{planned.drive.name} has lost its place meanwhile")
        return begin_move(layout, place, new)

    await node.core.agreement.propose(node.table, change)


async def keep_drive(node: Node, name: str) -> KnownDrive:
    """Stops a retirement that has not reached its second step. Raises ConfigError, NotFoundError."""
    drive = find_known_drive(await known_drives(node), name, node.core.me)
    if drive.place is None:
        raise ConfigError(
            f"{drive.name} has handed over its place: retire the new drive to move it back"
        )
    await node.core.agreement.propose(node.table, partial(cancel_move, place=drive.place))
    return drive


class WeakSet(msgspec.Struct, frozen=True, kw_only=True):
    """A set with dead drives of the node that is retired."""

    set_id: int
    tolerates: (
        int  # drives that it may still lose until the new ones are filled; -1: it takes no writes
    )
    tolerates_then: int


class NodeRetirement(msgspec.Struct, frozen=True, kw_only=True):
    """What a node still has."""

    node: NodeId
    name: str
    places: int  # positions of its drives
    is_draining: bool
    is_empty: bool  # `node remove` works
    weak_sets: list[
        WeakSet
    ]  # empty where the node's drives serve their data until the new ones have all


def describe_node_retirement(node: Node, name: str) -> NodeRetirement:
    """How far the retirement of a node is. Raises ConfigError."""
    layout = node.layout
    entry = next((known for known in layout.nodes if str(known.node) == name), None)
    if entry is None:
        raise ConfigError(f"no node {name}: `storectl node list` shows the nodes")
    places = sum(p.node == entry.node for one in layout.sets for p in one.positions)
    return NodeRetirement(
        node=entry.node, name=name_of(layout, entry.node), places=places,
        is_draining=entry.state == "draining",
        is_empty=not uses_of(layout, entry.node), weak_sets=_find_weak_sets(node, entry.node),
    )  # fmt: skip


def _find_weak_sets(node: Node, retired: NodeId) -> list[WeakSet]:
    layout, drive_of = node.layout, node.core.layout_drives.drive
    positions = [position for one in layout.sets for position in one.positions]
    down = {p.drive for p in positions if drive_of(p.ref).state not in ANSWERING}
    dead = {p.drive for p in positions if p.node == retired} & down
    return [
        WeakSet(
            set_id=one.set_id,
            tolerates=set_tolerates(layout, one.set_id, down).drives,
            tolerates_then=set_tolerates(layout, one.set_id, down - dead).drives,
        )
        for one in layout.sets
        if any(position.drive in dead for position in one.positions) and not one.is_recovering
    ]


async def retire_node(node: Node, name: str, *, check_only: bool = False) -> NodeRetirement:
    """Begins to empty a node, or goes on with that. Raises ConfigError where free drives are missing, ClusterError."""
    found = describe_node_retirement(node, name)
    if found.is_draining or found.is_empty:
        return found
    if lost := node.core.describe_lost_quorum(SYSTEM):
        raise UnavailableError(f"{lost}, so no node can be retired. {LAST_RESORT}")
    positions = [p for one in node.layout.sets for p in one.positions if p.node == found.node]
    free = node.core.layout_drives.free_drives()
    free.pop(found.node, None)
    await _choose(node, [position.drive for position in positions], free)
    if not check_only:
        change = partial(set_node_state, node=found.node, state="draining")
        await node.core.agreement.propose(node.table, change)
    return describe_node_retirement(node, name)


async def keep_node(node: Node, name: str) -> NodeRetirement:
    """Begins no further move away from a node. Those under way come to their end. Raises ClusterError."""
    found = describe_node_retirement(node, name)
    change = partial(set_node_state, node=found.node, state="active")
    await node.core.agreement.propose(node.table, change)
    return describe_node_retirement(node, name)

"""Lists the drives of the cluster for operators, and finds the one that they name."""

from collections.abc import Sequence
from pathlib import Path
from typing import Literal, TypeAlias

import msgspec
import trio

from cluster.base.errors import ConfigError, NotFoundError
from cluster.base.ids import DriveId, NodeId
from cluster.drives.drive import DriveStatus
from cluster.layout.document import DriveRef, Layout
from cluster.layout.names import node_names
from cluster.node.core import ask_status
from cluster.node.running import Node
from cluster.topology.changes.positions import PositionRef, find_place

Role: TypeAlias = Literal["placed", "free", "coming", "leaving"]
_SHORTEST_ID = 4  # hex digits by which a drive may be named


class KnownDrive(msgspec.Struct, frozen=True, kw_only=True):
    """A drive, and what it has to do."""

    ref: DriveRef
    node_name: str
    status: DriveStatus
    place: PositionRef | None
    # Without a place: a drive that waits for one, is about to get one, or hands its own over.
    role: Role

    @property
    def name(self) -> str:
        """The drive as messages call it."""
        path = f" ({self.status.path})" if self.status.path != "-" else ""
        return f"drive {self.ref.drive.hex()[:8]}{path}"


async def known_drives(node: Node) -> list[KnownDrive]:
    """All drives of the cluster: first those with a place, in its order."""
    core, layout = node.core, node.layout
    named = {ref.drive: ref for ref in layout.all_drives()}
    learners = {p.learner.drive for s in layout.sets for p in s.positions if p.learner is not None}
    names = node_names(layout.nodes)
    found: list[KnownDrive] = []

    def add(status: DriveStatus, ref: DriveRef) -> None:
        place, drive = find_place(layout, ref.drive), ref.drive
        role: Role = "placed" if place is not None else "free"
        if place is None and drive in named:
            role = "coming" if drive in learners else "leaving"
        found.append(
            KnownDrive(ref=ref, node_name=names[ref.node], status=status, place=place, role=role)
        )

    for status in await core.drive_statuses():
        add(status, named.get(status.drive) or DriveRef(status.drive, core.me))
    listed = {one.ref for one in found}

    def find_others() -> set[DriveRef]:
        free, dropped = core.layout_drives.free_drives(), core.layout_drives.find_dropped()
        refs = {DriveRef(drive, peer) for peer in free.keys() - {core.me} for drive in free[peer]}
        return refs | {ref for ref in named.values() if ref.drive not in dropped}

    async def ask(ref: DriveRef) -> None:
        add(await ask_status(core.layout_drives.drive(ref)), ref)

    async with trio.open_nursery() as nursery:
        for ref in find_others() - listed:
            nursery.start_soon(ask, ref)
    listed |= find_others()  # a peer may have answered that it has let the drive go
    listed |= {ref for ref in node.layout.all_drives() if ref.drive not in named}  # no longer free
    return [one for one in found if one.ref in listed]


def find_known_drive(drives: Sequence[KnownDrive], name: str, me: NodeId) -> KnownDrive:
    """Finds a drive by the beginning of its id, or by its path: on this node first, then on all. Raises NotFoundError.

    Raises ConfigError for a name that several drives have.
    """
    if name.startswith("/"):
        path = str(Path(name))
        matches = [one for one in drives if one.status.path == path]
        matches = [one for one in matches if one.ref.node == me] or matches
        # An empty disk in the place of a dead one has the same path as that.
        matches = [one for one in matches if one.place is not None] or matches
    else:
        name = name.lower()
        matches = [
            one
            for one in drives
            if len(name) >= _SHORTEST_ID and one.ref.drive.hex().startswith(name)
        ]
    if not matches:
        raise NotFoundError("drive", f"{name} (`storectl drive list` shows the drives)")
    if len(matches) > 1:
        listed = ", ".join(f"{one.ref.drive.hex()[:8]} of node {one.node_name}" for one in matches)
        raise ConfigError(f"{name} may be any of {listed}: name one by its id")
    return matches[0]


def most_used(drives: Sequence[KnownDrive], set_id: int) -> int:
    """The bytes that the fullest drive of a set holds: a new drive of the set has to be as large."""
    usages = [
        one.status.usage
        for one in drives
        if one.place is not None and one.place.set_id == set_id and one.status.usage is not None
    ]
    return max((usage.total - usage.free for usage in usages), default=0)


def roomy_spares(
    layout: Layout, drives: Sequence[KnownDrive], set_id: int
) -> dict[NodeId, list[DriveId]]:
    """The free drives that can hold what the drives of a set hold, by node."""
    least, found = most_used(drives, set_id), dict[NodeId, list[DriveId]]()
    active = {entry.node for entry in layout.nodes if entry.state == "active"}
    for one in drives:
        usage = one.status.usage
        if one.role == "free" and one.ref.node in active and usage and not 0 < usage.total < least:
            found.setdefault(one.ref.node, []).append(one.ref.drive)
    return found

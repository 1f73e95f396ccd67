"""Collects the drives of the whole cluster, describes them, and finds the one that an operator names."""

from collections.abc import Sequence
from pathlib import Path
from typing import Literal

import msgspec

from cluster.admin.api.drives import DiskErrorCounts, DriveInfo, ExternalIndexInfo, ScrubProgress
from cluster.admin.state_disks import warn_of_removal
from cluster.base.errors import ConfigError, NotFoundError
from cluster.base.ids import DriveId, NodeId
from cluster.drives.disk_errors import DiskErrors
from cluster.drives.drive import DriveState, DriveStatus, IndexStatus
from cluster.drives.statuses import ask_statuses
from cluster.layout.document import Layout
from cluster.layout.names import node_names, with_node_names
from cluster.layout.partitions import DriveRef, Position
from cluster.node.running import Node
from cluster.state.directory import find_volume
from cluster.state.locations import is_url, parse_location
from cluster.topology.changes.positions import PositionRef, find_positions, position_at

# A drive without a position is unused ("free"), is about to get a position, or is handing its position over.
type Role = Literal["placed", "free", "coming", "leaving"]
_SHORTEST_ID = 4  # hexadecimal digits by which a drive may be named


class KnownDrive(msgspec.Struct, frozen=True, kw_only=True):
    """A drive's status, and its role in the layout."""

    ref: DriveRef
    node_name: str
    status: DriveStatus
    position: PositionRef | None
    role: Role

    def is_at(self, location: str) -> bool:
        """Returns whether this is the drive's path or URL, or the DIR of `node start DIR...` that holds it."""
        return location in {self.status.path, str(find_volume(Path(self.status.path)))}

    @property
    def name(self) -> str:
        """The drive's name in messages."""
        path = f" ({self.status.path})" if "/" in self.status.path else ""
        return f"drive {self.ref.drive.hex()[:8]}{path}"


async def known_drives(node: Node) -> list[KnownDrive]:
    """Returns all drives of the cluster, beginning with those that have a position, in the order of the layout.

    It waits up to ten seconds for drives that do not answer.
    """
    core = node.core
    layout = node.layout
    statuses = _by_ref(node, layout, await core.drive_statuses())
    listed = set(statuses)
    others = list(_find_existing(node, layout) - listed)
    answers = await ask_statuses([core.layout_drives.drive(ref) for ref in others])
    statuses.update(zip(others, answers, strict=True))
    # Meanwhile, a peer may have reported that it has removed a drive, or a new one may have got a position.
    listed |= _find_existing(node, layout)
    listed |= {ref for ref in node.layout.all_drives() if ref.drive not in layout.named_drives}
    return _assign_roles(layout, {ref: statuses[ref] for ref in statuses if ref in listed})


def _find_existing(node: Node, layout: Layout) -> set[DriveRef]:
    """Returns the unused drives that peers report, and the drives of `layout` that have not been removed since."""
    layout_drives = node.core.layout_drives
    free = layout_drives.free_drives()
    dropped = layout_drives.find_dropped()
    unused = {
        DriveRef(drive, peer) for peer in free.keys() - {node.core.me} for drive in free[peer]
    }
    still_listed = node.layout.entries.keys() - layout_drives.find_departed()
    in_layout = (
        *layout.all_drives(),
        *(entry.ref for entry in layout.drives if entry.drive in still_listed),
    )
    return unused | {ref for ref in in_layout if ref.drive not in dropped}


def _by_ref(
    node: Node, layout: Layout, statuses: Sequence[DriveStatus]
) -> dict[DriveRef, DriveStatus]:
    """Returns the statuses by drive and node. A drive that the layout does not name belongs to this node."""
    named = layout.named_drives
    me = node.core.me
    return {named.get(status.drive) or DriveRef(status.drive, me): status for status in statuses}


def _assign_roles(layout: Layout, statuses: dict[DriveRef, DriveStatus]) -> list[KnownDrive]:
    """Combines each status with the drive's role in the layout, and with the first position that it holds."""
    # A drive that the partitions name is leaving, unless it turns out to hold a position or to be taking one over.
    roles: dict[DriveId, Role] = {ref.drive: "leaving" for ref in layout.all_drives()}
    positions = dict[DriveId, PositionRef]()
    names = node_names(layout.nodes)
    for partition in layout.representatives:
        for number, position in enumerate(partition.positions):
            positions.setdefault(position.drive, PositionRef(partition.id, number))
            if position.learner is not None:
                roles[position.learner.drive] = "coming"
    return [
        KnownDrive(
            ref=ref,
            node_name=names[ref.node],
            status=status,
            position=positions.get(ref.drive),
            role="placed" if ref.drive in positions else roles.get(ref.drive, "free"),
        )
        for ref, status in statuses.items()
    ]


def describe_drives(node: Node, layout: Layout, statuses: Sequence[DriveStatus]) -> list[DriveInfo]:
    """Describes the drives that `Core.drive_statuses` has returned for a layout."""
    by_ref = _by_ref(node, layout, statuses)
    return [describe_drive(layout, drive) for drive in _assign_roles(layout, by_ref)]


def describe_drive(layout: Layout, drive: KnownDrive) -> DriveInfo:
    """Describes a drive for operators."""
    status = drive.status
    usage = status.usage
    total_bytes, free_bytes = _find_size(status)
    held = [position_at(layout, target) for target in find_positions(layout, drive.ref.drive)]
    state = _describe_state(drive, held)
    return DriveInfo(
        drive=drive.ref.drive.hex(),
        node=drive.ref.node,
        node_name=drive.node_name,
        machine=layout.machines[drive.ref.node],
        path=status.path,
        last_path=status.last_path,
        set=None if drive.position is None else 0,
        position=drive.position.position if drive.position and len(held) < 2 else None,
        state=state,
        reason=with_node_names(layout, status.reason) if state != "free" else "",
        votes=bool(held) and all(position.voting for position in held),
        is_complete=bool(held) and all(position.data_complete for position in held),
        is_retiring=_is_being_emptied(layout, drive.ref.drive, held),
        total_bytes=total_bytes,
        used_bytes=usage.total - usage.free if usage is not None else None,
        free_bytes=free_bytes,
        reclaimable_bytes=usage.reclaimable if usage is not None else None,
        garbage_bytes=status.backlog.garbage_bytes,
        removal_warning=_describe_removal(drive),
        device=status.errors.device if status.errors else "",
        disk_errors=_describe_errors(status.errors) if status.errors else None,
        lost_ranges=len(status.lost_ranges),
        index=_describe_index(status.index) if status.index else None,
        missing_shards=status.missing_shards,
        scrub=_describe_scrub(status),
    )


def _find_size(status: DriveStatus) -> tuple[int, int] | tuple[None, None]:
    """Returns the total and the free bytes of a drive's file system, unless it reports no size."""
    if status.usage is None or not status.usage.total:
        return None, None
    return status.usage.total, status.usage.free


def _describe_state(drive: KnownDrive, held: Sequence[Position]) -> str:
    """Returns the drive's own state, unless its role in the layout tells an operator more."""
    if drive.role in {"coming", "leaving"}:
        return drive.role
    if any(position.recovery == "lost" for position in held):
        return "lost"
    if not held and drive.status.state is DriveState.REBUILDING:
        return "free"
    return drive.status.state.value


def _is_being_emptied(layout: Layout, drive: DriveId, held: Sequence[Position]) -> bool:
    if drive in layout.entries:
        return layout.entries[drive].state == "retiring"
    return any(position.learner for position in held)


def _describe_removal(drive: KnownDrive) -> str:
    state_directory = drive.status.state_directory
    if not state_directory:
        return ""
    return warn_of_removal(state_directory, drive.node_name, drive.status.path)


def _describe_scrub(status: DriveStatus) -> ScrubProgress:
    scrub = status.scrub
    if scrub is None:
        return ScrubProgress()
    return ScrubProgress(
        checked_ms=scrub.checked_ms,
        begun_ms=scrub.begun_ms or None,
        progress=scrub.share,
        end_ms=scrub.end_ms,
        corruptions=scrub.corruptions,
        needed_seconds=scrub.needed_seconds or None,
        is_window_too_short=scrub.is_window_too_short,
        verified_bytes=scrub.verified_bytes,
        verified_shards=scrub.verified_shards,
    )


def _describe_index(index: IndexStatus) -> ExternalIndexInfo:
    errors = _describe_errors(index.errors) if index.errors else None
    return ExternalIndexInfo(
        directory=index.directory,
        total_bytes=index.total,
        free_bytes=index.free,
        disk_errors=errors,
    )


def _describe_errors(errors: DiskErrors) -> DiskErrorCounts:
    return DiskErrorCounts(
        read=errors.read,
        write=errors.write,
        checksum=errors.checksum,
        recent=errors.recent,
        is_growing=errors.is_growing,
        last_ms=errors.last_ms or None,
        last=errors.last,
    )


def find_known_drive(drives: Sequence[KnownDrive], name: str, me: NodeId) -> KnownDrive:
    """Finds a drive by the beginning of its id, or by its path or URL, for which the drives of node `me` come first.

    Raises NotFoundError if no drive matches, and ConfigError if several do.
    """
    if name.startswith("/") or is_url(name):
        path = name = str(parse_location(name))
        matches = [drive for drive in drives if drive.is_at(path)]
        matches = [drive for drive in matches if drive.ref.node == me] or matches
        # An empty disk that is mounted instead of a failed drive has the same path.
        matches = [drive for drive in matches if drive.position is not None] or matches
    else:
        name = name.lower()
        matches = [
            drive
            for drive in drives
            if len(name) >= _SHORTEST_ID and drive.ref.drive.hex().startswith(name)
        ]
    if not matches:
        hint = "`storectl drive list` shows the drives"
        # The status of a drive that does not answer has no path.
        silent = {
            drive.node_name
            for drive in drives
            if "/" not in drive.status.path and drive.ref.node != me
        }
        if silent:
            hint += "; the paths and unused drives of nodes that do not answer are unknown: "
            hint += ", ".join(sorted(silent))
        raise NotFoundError("drive", f"{name} ({hint})")
    if len(matches) > 1:
        listed = ", ".join(
            f"{drive.ref.drive.hex()[:8]} of node {drive.node_name}" for drive in matches
        )
        raise ConfigError(f"{name} matches several drives ({listed}): name one by its id")
    return matches[0]

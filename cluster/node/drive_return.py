"""Policies for drives that are out of service: whether startup waits for them, and whether the store needs them."""

from collections.abc import Callable, Collection, Sequence
from functools import partial
from pathlib import Path

from cluster.base.errors import ConfigError
from cluster.base.ids import DriveId
from cluster.drive_lifecycle.absent_drive import AbsentDrive
from cluster.drive_lifecycle.slots import DriveSlots
from cluster.drives.drive import DriveState
from cluster.engine.index.sqlite import INDEX_FILE
from cluster.layout.document import Layout
from cluster.node.core import Core
from cluster.node.initial_layout import read_noted_layouts
from cluster.topology.changes.positions import find_positions
from cluster.topology.tolerance import partition_tolerates, tolerates

_TRANSIENT_STATES = frozenset({DriveState.HUNG, DriveState.MISSING, DriveState.EXHAUSTED})


def is_needed_by(core: Core, drive: DriveId) -> bool:
    """Returns `is_needed` for what a running node knows now."""
    return is_needed(core.layout, core.layout_drives.find_down(), drive)


def is_needed(layout: Layout, down: Collection[DriveId], drive: DriveId) -> bool:
    """Returns whether a flapping drive should return as soon as it works, bypassing flap damping.

    It should if requests are failing, or if other drives of a partition are also down and it cannot lose any more.
    """
    if tolerates(layout, down).drives < 0:
        return True
    for held in find_positions(layout, drive):
        partition = layout.partition(held.partition)
        others = (position.drive for position in partition.positions if position.drive != drive)
        is_degraded = any(other in down for other in others)
        if is_degraded and partition_tolerates(layout, partition.id, down).drives < 1:
            return True
    return False


async def wait_for_open_drive(slots: DriveSlots, report: Callable[[str], None]) -> None:
    """Waits until a drive of a starting node is open, because the layout is stored only on the drives.

    A node that has lost its external indexes does not wait if it has peers, which can refill them.

    `report` is called with each new reason for the wait. Raises ConfigError if no drive can be expected to open without
    an operator's help.
    """
    reported = ""
    while all(drive.layout is None for drive in slots.drives):
        if roots := slots.find_without_index():
            before = slots.by_id
            noted = await slots.runtime.offload(partial(read_noted_layouts, roots))
            if any(len(layout.nodes) > 1 for layout in noted):
                return
            if slots.by_id is not before:  # a drive has changed meanwhile
                continue
        absent = [drive for drive in slots.drives if isinstance(drive, AbsentDrive)]
        causes = _explain_wait(absent, lacks_index=bool(roots))
        if roots:
            causes += f". {_advise_on_lost_indexes(roots, len(slots.drives))}"
        if causes != reported:
            reported = causes
            report(causes)
        await slots.wait_changed()


def _advise_on_lost_indexes(roots: Sequence[Path], drive_count: int) -> str:
    """Returns the way out for a node without peers, which answers no command while none of its drives is open."""
    remedy = "and copy the objects out with `storectl salvage`"
    if drive_count == 1:
        remedy = f"delete the link {roots[0] / INDEX_FILE}, and start it again, so that the journal rebuilds the index"
    return f"No other drive works, so if the disk is lost for good, stop the node, {remedy}"


def _explain_wait(drives: Sequence[AbsentDrive], *, lacks_index: bool) -> str:
    """Returns why the drives are not open, grouped by reason. Raises ConfigError if none may open by itself."""
    by_reason: dict[str, list[str]] = {}
    for drive in drives:
        reason = drive.reason.replace(str(drive.root), "the directory")
        by_reason.setdefault(reason, []).append(str(drive.root))
    causes = "; ".join(f"{', '.join(paths)}: {reason}" for reason, paths in by_reason.items())
    if lacks_index or any(drive.state in _TRANSIENT_STATES for drive in drives):
        return causes
    raise ConfigError(
        f"cannot start, because no drive of this node can be used. {causes}. When the disks work again, start the "
        "node, which verifies them; `storectl drive readmit --all` does that without starting it. If the damage "
        "is lasting, `storectl node retire` rebuilds this node's data from the other nodes. Without other nodes, copy "
        "the objects out with `storectl salvage`"
    )

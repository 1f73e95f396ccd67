"""Layout changes of the list of drives, over which the planner places the partitions."""

from collections.abc import Collection, Iterable
from functools import partial
from typing import Literal

from msgspec.structs import replace

from cluster.base.ids import DriveId
from cluster.layout.document import Layout
from cluster.layout.members import DriveEntry
from cluster.topology.changes.positions import (
    change_positions,
    find_positions,
    next_epoch,
    placed_drives,
    replacing,
)
from cluster.topology.changes.refusals import NotInLayoutError, WrongStepError


def list_drives(
    layout: Layout, entries: Iterable[DriveEntry], dropped: Collection[DriveId] = ()
) -> Layout:
    """Lists new drives, and updates the capacities of listed ones. Raises WrongStepError if that changes nothing.

    A drive in `dropped`, which its node has removed, is retired, and leaves the list once it holds nothing.
    """
    members = set(layout.members)
    listed = dict(layout.entries)
    for entry in entries:
        if entry.drive in listed:
            listed[entry.drive] = replace(listed[entry.drive], capacity=entry.capacity)
        elif entry.node in members or layout.positions_of(entry.drive):
            listed[entry.drive] = entry
    placed = placed_drives(layout)
    drives = tuple(
        replace(entry, state="retiring") if entry.drive in dropped else entry
        for entry in listed.values()
        if entry.drive not in dropped or entry.drive in placed
    )
    if drives == layout.drives:
        raise WrongStepError("these drives are listed already")
    return next_epoch(layout, drives=drives)


def set_drive_state(
    layout: Layout, drives: Collection[DriveId], state: Literal["active", "retiring", "failed"]
) -> Layout:
    """Changes the state of listed drives. Raises NotInLayoutError, or WrongStepError if they have it already."""
    for drive in drives:
        if drive not in layout.entries:
            raise NotInLayoutError(
                f"drive {drive.hex()[:8]} is not in the layout yet: try again in a moment"
            )
    if all(layout.entries[drive].state == state for drive in drives):
        raise WrongStepError(f"the drive is {state} already: there is nothing to do")
    entries = (
        replace(entry, state=state) if entry.drive in drives else entry for entry in layout.drives
    )
    return next_epoch(layout, drives=tuple(entries))


def cancel_retirement(layout: Layout, drive: DriveId) -> Layout:
    """Returns a drive to use. Raises as `set_drive_state` does, and WrongStepError if the retirement has emptied it.

    Its node removes an emptied drive without asking again, so the cancellation might have no effect.
    """
    if is_retiring(layout, drive) and drive not in placed_drives(layout):
        raise WrongStepError(
            f"drive {drive.hex()[:8]} is already empty, and its node removes it. "
            "To use its disk again, empty the directory afterwards, and run `storectl drive add`"
        )
    return set_drive_state(layout, [drive], "active")


def replace_everywhere(
    layout: Layout,
    old: DriveId,
    new: DriveEntry,
    *,
    accept_data_loss: bool = False,
    force: bool = False,
) -> Layout:
    """Retires a dead drive, lists a new one, and begins to rebuild all positions of the former on the latter.

    Raises the refusal of any one position, as `replacing` does.
    """
    step = partial(replacing, new=new.ref, accept_data_loss=accept_data_loss, force=force)
    # The steps are taken here, because `change_positions` would skip a refused one instead of raising its refusal.
    positions = {target: step(layout, target) for target in find_positions(layout, old)}
    if positions:
        changed = change_positions(
            layout, dict.fromkeys(positions, lambda _, target: positions[target])
        )
    else:
        changed = next_epoch(layout)
    entries = dict(layout.entries) | {new.drive: new}
    for ref in layout.all_drives():
        if ref.drive == old:
            entries.setdefault(old, DriveEntry(old, ref.node, new.capacity))
    if old in entries:
        entries[old] = replace(entries[old], state="retiring")
    return replace(changed, drives=tuple(entries.values()))


def is_retiring(layout: Layout, drive: DriveId) -> bool:
    """Returns whether a drive is listed as retired or replaced."""
    return drive in layout.entries and layout.entries[drive].state == "retiring"


def find_swapped_out(layout: Layout, denied: Collection[DriveId]) -> set[DriveId]:
    """Returns those of the drives that their nodes do not know, the `denied`, whose old disks are back in their place.

    A node keeps the list of its drives on these drives, so one that runs on the disks from before a replacement has
    never heard of the new ones. It has not removed them, and objects may need them (I40).
    """
    swapped_out = set[DriveId]()
    for position in layout.distinct_positions:
        previous = position.previous
        if previous is None or previous.node != position.node or position.was_handed_over:
            continue
        # The new drive is the previous one if the position has fallen back to the old drive.
        unknown = {position.drive, previous.drive}.intersection(denied)
        if len(unknown) == 1:
            swapped_out |= unknown
    return {drive for drive in swapped_out if not is_retiring(layout, drive)}


def usable_drives(layout: Layout) -> list[DriveEntry]:
    """Returns the listed drives that may keep and receive data."""
    leaving = {member.node for member in layout.nodes if member.state == "draining"}
    return [
        entry for entry in layout.drives if entry.state == "active" and entry.node not in leaving
    ]

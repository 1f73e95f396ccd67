"""Decides whether the store can do without some drives, and whether new ones would harm it. Pure."""

from collections.abc import Collection
from contextlib import suppress

from msgspec.structs import replace

from cluster.base.ids import DriveId
from cluster.healing.rebalance.inventory import Inventory
from cluster.layout.document import Layout
from cluster.layout.members import DriveEntry
from cluster.topology.index_disks import becomes_dependent
from cluster.topology.outcome import as_repaired, expect_layout, plan_final_assignment
from cluster.topology.planner.assignment import assign
from cluster.topology.planner.forecast import shortage, usable_bytes
from cluster.topology.planner.model import Assignment, Shortage, ShortageError
from cluster.topology.planning import disks_of, present_assignment, with_target_code
from cluster.topology.tolerance import Tolerance, tolerates, weakest

FULL_FRACTION = 0.95  # the fraction of the usable space that the data may fill afterwards
# The fraction of the usable space that new drives must leave, unless an operator agrees.
_LEAST_KEPT = 0.5


def find_shortage(
    inventory: Inventory, leaving: Collection[DriveId], *, keeps_tolerance: bool = True
) -> Shortage | None:
    """Returns what the other usable drives lack to take over from `leaving`, or None. A large store takes seconds.

    They must hold the data. With `keeps_tolerance`, they must also survive the loss of a machine, a zone or a disk with
    indexes if the store does so now. While the code changes, the new code counts.
    """
    layout = inventory.layout
    tolerance = None
    if keeps_tolerance:
        with suppress(ShortageError):  # it has too few drives for its new code already
            tolerance = _find_tolerance_to_keep(inventory)
            nodes = {entry.node for entry in layout.drives if entry.drive in leaving}
            if not nodes.isdisjoint(layout.successors):
                # A successor in another zone protects the data better than a node that is gone.
                tolerance = replace(tolerance, read_zones=0, write_zones=0)
    remaining = [disk for disk in disks_of(layout) if disk.id not in leaving]
    assignment = present_assignment(layout)
    # If too few drives remain, `shortage` reports that below, and also tells whether new machines are needed.
    with suppress(ShortageError):
        assignment = assign(remaining, assignment)
    lack_of_domains = shortage(remaining, with_target_code(layout, assignment), 0, tolerance)
    if lack_of_domains is not None:
        return lack_of_domains
    if tolerance is not None and _would_depend_on_index_disk(layout, leaving, assignment):
        return Shortage(
            unit="drives", missing=len(leaving), purpose="survive the loss of a disk with indexes"
        )
    needed_bytes = round(inventory.user_bytes / FULL_FRACTION)
    return shortage(remaining, assignment, needed_bytes, None)


def _would_depend_on_index_disk(
    layout: Layout, leaving: Collection[DriveId], assignment: Assignment
) -> bool:
    """Returns whether the store, in `assignment` without `leaving`, would newly depend on one disk with indexes."""
    if not layout.index_disks:
        return False
    drives = tuple(
        replace(entry, state="retiring") if entry.drive in leaving else entry
        for entry in layout.drives
    )
    expected = expect_layout(replace(layout, drives=drives), with_target_code(layout, assignment))
    return becomes_dependent(layout, expected)


def _find_tolerance_to_keep(inventory: Inventory) -> Tolerance:
    """Returns the store's tolerance once it is repaired, or that after its change of the code if that is lower."""
    layout = inventory.layout
    now = tolerates(as_repaired(layout))
    if layout.code_change is None:
        return now
    expected = expect_layout(layout, plan_final_assignment(layout))
    return weakest(now, tolerates(expected))


def would_shrink(inventory: Inventory, new: Collection[DriveEntry]) -> bool:
    """Returns whether using new drives would take away much of the usable space, or some that the data needs.

    A small machine does that if it lets the store survive the loss of a machine, because it must then hold as many
    shards as a large one. A large store takes seconds.
    """
    layout = inventory.layout
    disks = disks_of(layout)
    assignment = present_assignment(layout)
    more = [*disks, *disks_of(layout, list(new))]
    try:
        before = usable_bytes(disks, assign(disks, assignment))
        after = usable_bytes(more, assign(more, assignment))
    except ShortageError:
        return False  # the store needs any drive that it can get
    needed = max(_LEAST_KEPT * before, inventory.user_bytes / FULL_FRACTION)
    return after < before and after < needed

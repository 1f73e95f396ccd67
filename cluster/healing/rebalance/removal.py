"""Decides whether the store can do without some drives, and whether new ones would harm it. Pure."""

from collections.abc import Collection
from contextlib import suppress

from msgspec.structs import replace

from cluster.base.ids import DriveId
from cluster.healing.rebalance.inventory import Inventory
from cluster.layout.members import DriveEntry
from cluster.topology.index_disks import becomes_dependent
from cluster.topology.outcome import as_repaired, expect_layout, plan_final_assignment
from cluster.topology.planner.assignment import assign
from cluster.topology.planner.forecast import shortage, usable_bytes
from cluster.topology.planner.model import Shortage, ShortageError
from cluster.topology.planning import disks_of, present_assignment, with_target_code
from cluster.topology.tolerance import Tolerance, tolerates, weakest

FULL_FRACTION = 0.95  # the fraction of the usable space that the data may fill afterwards
# The fraction of the usable space that new drives must leave, unless an operator agrees.
_LEAST_KEPT = 0.5


def find_shortage(
    inventory: Inventory, leaving: Collection[DriveId], *, keeps_tolerance: bool = True
) -> Shortage | None:
    """Returns what the other usable drives lack to take over from `leaving`, or None. A large store takes seconds.

    They must hold the data, and survive the loss of a machine or a zone if the store does so now. While the code
    changes, the new code counts.
    """
    layout = inventory.layout
    keep = None
    if keeps_tolerance:
        with suppress(ShortageError):  # it has too few drives for its new code already
            keep = _find_tolerance_to_keep(inventory)
            if any(
                entry.drive in leaving and entry.node in layout.successors
                for entry in layout.drives
            ):
                # A successor in another zone protects the data better than a node that is gone.
                keep = replace(keep, read_zones=0, write_zones=0)
    rest = [disk for disk in disks_of(layout) if disk.id not in leaving]
    assignment = present_assignment(layout)
    # `shortage` also tells whether the missing drives need new machines.
    with suppress(ShortageError):
        assignment = assign(rest, assignment)
    of_domains = shortage(rest, with_target_code(layout, assignment), 0, keep)
    if of_domains is None and keep is not None and layout.index_disks:
        staying = replace(
            layout,
            drives=tuple(
                replace(entry, state="retiring") if entry.drive in leaving else entry
                for entry in layout.drives
            ),
        )
        if becomes_dependent(layout, expect_layout(staying, with_target_code(layout, assignment))):
            return Shortage(
                unit="drives",
                missing=len(leaving),
                purpose="survive the loss of a disk with indexes",
            )
    return of_domains or shortage(
        rest, assignment, round(inventory.user_bytes / FULL_FRACTION), None
    )


def _find_tolerance_to_keep(inventory: Inventory) -> Tolerance:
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
    return after < min(before, max(_LEAST_KEPT * before, inventory.user_bytes / FULL_FRACTION))

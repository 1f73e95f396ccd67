"""Decides whether the store can do without some drives, and whether new ones would harm it. Pure."""

from collections.abc import Collection
from contextlib import suppress

from cluster.base.ids import DriveId
from cluster.healing.rebalance.inventory import Inventory
from cluster.layout.document import DriveEntry
from cluster.topology.planner.assignment import assign
from cluster.topology.planner.forecast import shortage, tolerance, usable_bytes
from cluster.topology.planner.model import Shortage, ShortageError
from cluster.topology.planning import disks_of, key_spaces

FULL_FRACTION = 0.95  # the fraction of the usable space that the data may fill afterwards
_LEAST_KEPT = (
    0.5  # the fraction of the usable space that new drives must leave, unless an operator agrees
)


def find_shortage(
    inventory: Inventory, leaving: Collection[DriveId], *, keeps_tolerance: bool = True
) -> Shortage | None:
    """Returns what the other usable drives lack to take over from `leaving`, or None. A large store takes seconds.

    They must hold the data, and survive the loss of a machine or a zone if the usable drives do so now.
    """
    layout = inventory.layout
    disks, spaces = disks_of(layout), key_spaces(layout, inventory.set_bytes)
    rest = [disk for disk in disks if disk.id not in leaving]
    present = tolerance(disks_of(layout, layout.drives), spaces) if keeps_tolerance else None
    with suppress(
        ShortageError
    ):  # `shortage` also tells whether the missing drives need new machines
        spaces = list(assign(rest, spaces))
    return shortage(rest, spaces, round(inventory.user_bytes / FULL_FRACTION), present)


def would_shrink(inventory: Inventory, new: Collection[DriveEntry]) -> bool:
    """Returns whether using new drives would take away much of the usable space, or some that the data needs.

    A small machine does that if it lets the store survive the loss of a machine, because it must then hold as many
    shards as a large one. A large store takes seconds.
    """
    layout = inventory.layout
    disks, spaces = disks_of(layout), key_spaces(layout, inventory.set_bytes)
    more = [*disks, *disks_of(layout, list(new))]
    try:
        before, after = (usable_bytes(some, assign(some, spaces)) for some in (disks, more))
    except ShortageError:
        return False  # the store needs any drive that it can get
    return after < min(before, max(_LEAST_KEPT * before, inventory.user_bytes / FULL_FRACTION))

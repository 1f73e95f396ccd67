"""Chooses the size of the system set, so that it spans as many machines and zones as the cluster allows."""

from collections.abc import Collection, Sequence
from contextlib import suppress

from cluster.base.ids import DriveId
from cluster.layout.document import Layout
from cluster.layout.partitions import DriveRef
from cluster.layout.validation import SYSTEM_SIZES
from cluster.topology.changes.drive_list import usable_drives
from cluster.topology.changes.refusals import NotInLayoutError
from cluster.topology.changes.system_set import choose_system_drives
from cluster.topology.tolerance import placement_tolerates

# The system set grows no further unless the code has more parity. More drives would slow down all of its writes.
_LARGEST_SIZE = 5


def is_system_set_leaving(layout: Layout) -> bool:
    """Returns whether a system drive is being retired, or has been marked as failed."""
    usable = {entry.drive for entry in usable_drives(layout)}
    return any(ref.drive not in usable for ref in layout.system_drives)


def find_system_size(
    layout: Layout, down: Collection[DriveId] = (), *, must_move: bool = False
) -> int | None:
    """Returns a size at which the system set would survive more failures than now, or None.

    Drives in `down` are not eligible. With `must_move`, the best size is returned even if it is no improvement. The
    same applies after a forced recovery, when several drives are also preferred to one on a single machine.
    """
    parity = layout.target_code.m if layout.drives else 0

    def rate(system: Sequence[DriveRef]) -> tuple[int, ...]:
        """Returns a key by which better system sets sort higher. Its criteria are in the order of importance."""
        survives = placement_tolerates(layout, system)
        return (
            # One zone goes before a second machine, but not before the drives that the code survives.
            survives.write_zones > 0 and survives.write_drives >= parity,
            survives.write_nodes,
            # If the code has parity, it should survive one shared disk, and as many drives as the code does.
            min(survives.write_disks, parity, 1),
            min(survives.write_drives, parity),
            # It should be readable without one of two machines, or half of the drives, which takes an even size.
            min(survives.read_nodes, parity, 1),
            min(survives.read_drives, parity),
            layout.recovery is None or len(system) > 1,
        )

    # This is the rating to beat. Every system set beats (-1,).
    best = (-1,) if must_move or layout.system_forced else rate(layout.system_drives)
    best_size = None
    largest = max(_LARGEST_SIZE, 2 * parity + 1)
    sizes = [size for size in SYSTEM_SIZES if size <= largest]
    if must_move:
        sizes.insert(0, len(layout.system_drives))  # of equally good sizes, the first is chosen
    for size in sizes:
        with suppress(NotInLayoutError):
            rating = rate(choose_system_drives(layout, size, down))
            if rating > best:
                best = rating
                best_size = size
    return best_size

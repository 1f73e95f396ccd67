"""Plans a system set that spans more machines and zones as the cluster grows."""

from collections.abc import Collection, Sequence
from contextlib import suppress

from cluster.base.ids import DriveId
from cluster.layout.document import DriveRef, Layout, system_sizes
from cluster.layout.quorum import Quorum
from cluster.topology.changes.refusals import NotInLayoutError
from cluster.topology.changes.system_set import choose_system_drives
from cluster.topology.tolerance import Threshold, machines_to_lose

# The system set grows no further unless the code has more parity. More drives would slow down all of its writes.
_LARGEST_SIZE = 5


def find_system_size(layout: Layout, down: Collection[DriveId] = ()) -> int | None:
    """Returns a size at which the system set would survive more failures than now, or None.

    Drives in `down` are not eligible. After a forced recovery, any regular system set is preferred to the forced one,
    and several drives are preferred to one, even on a single machine.
    """
    # From level 2 on, it should also survive as many drives as the code does, and be readable without one of two
    # machines, which takes an even size.
    parity = max(layout.target_code(one).m for one in layout.by_set) if layout.drives else 0
    zones = layout.zones

    def rate(system: Sequence[DriveRef]) -> tuple[int, ...]:
        quorum = Quorum(len(system))
        # One zone goes before a second machine, but not before the drives that the code survives.
        survives_a_zone = (
            zones is not None
            and len(system) - quorum.accept >= parity
            and machines_to_lose(Threshold(system, quorum.accept), zones) > 0
        )
        return (
            survives_a_zone,
            machines_to_lose(Threshold(system, quorum.accept), layout.machines),
            min(len(system) - quorum.accept, parity),
            min(machines_to_lose(Threshold(system, quorum.read), layout.machines), parity, 1),
            layout.recovery is None or len(system) > 1,
        )

    best, found = (-1,) if layout.system_forced else rate(layout.system_drives), None
    largest = max(_LARGEST_SIZE, 2 * parity + 1)
    for size in (size for size in system_sizes(layout) if size <= largest):
        with suppress(NotInLayoutError):
            survives = rate(choose_system_drives(layout, size, down))
            if survives > best:
                best, found = survives, size
    return found

"""Plans a system set that spans more machines as the cluster grows."""

from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress

from cluster.base.ids import DriveId, NodeId
from cluster.layout.document import MAX_SYSTEM_DRIVES, DriveRef, Layout
from cluster.layout.quorum import Quorum
from cluster.topology.changes.refusals import NotInLayoutError
from cluster.topology.changes.system_set import choose_system_drives
from cluster.topology.tolerance import Threshold, machines_to_lose

# Sizes to which the system set grows automatically. More drives would slow down all of its writes.
_SYSTEM_SIZES = (3, 5)

FreeDrives = Mapping[NodeId, Sequence[DriveId]]


def find_system_size(layout: Layout, down: Collection[DriveId] = ()) -> int | None:
    """Returns a size at which the system set would survive more machine failures than now, or None.

    Drives in `down` are not eligible. After a forced recovery, any regular system set is preferred to the forced one,
    and three drives are preferred to one, even on a single machine.
    """

    # From level 2 on, the system set should also survive as many drives as the code does.
    parity = max(layout.code_of(one).m for one in layout.by_set) if layout.drives else 0

    def rate(system: Sequence[DriveRef]) -> tuple[int, int, bool]:
        drives = min(len(system) - Quorum(len(system)).accept, parity)
        return _machines_to_lose(layout, system), drives, layout.recovery is None or len(system) > 1

    best, found = (-1, 0, False) if layout.system_forced else rate(layout.system_drives), None
    for size in (1, *_SYSTEM_SIZES, *([MAX_SYSTEM_DRIVES] if parity > 2 else [])):
        with suppress(NotInLayoutError):
            survives = rate(choose_system_drives(layout, size, down))
            if survives > best:
                best, found = survives, size
    return found


def _machines_to_lose(layout: Layout, system: Sequence[DriveRef]) -> int:
    return machines_to_lose(Threshold(system, Quorum(len(system)).accept), layout.machines)

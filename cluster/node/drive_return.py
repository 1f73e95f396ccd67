"""Decides what a node does about drives that are out: whether its start waits, and whether their sets need them."""

from collections.abc import Callable, Collection, Sequence

from cluster.base.errors import ConfigError
from cluster.base.ids import DriveId
from cluster.drives.drive import DriveState
from cluster.drives.slots.absent_drive import AbsentDrive
from cluster.drives.slots.slots import DriveSlots
from cluster.layout.document import Layout
from cluster.topology.changes.positions import find_position
from cluster.topology.tolerance import set_tolerates, tolerates

_PASSING = frozenset({DriveState.HUNG, DriveState.MISSING, DriveState.EXHAUSTED})


def is_needed(layout: Layout, down: Collection[DriveId], drive: DriveId) -> bool:
    """Whether a drive that flaps should return as soon as it works, and not be held out.

    It should if requests fail, or if other drives of its set are down, too, and the set can lose no more.
    """
    if tolerates(layout, down).drives < 0:
        return True
    place = find_position(layout, drive)
    if place is None:
        return False
    others = {one.drive for one in layout.erasure_set(place.set_id).positions} - {drive}
    return not others.isdisjoint(down) and set_tolerates(layout, place.set_id, down).drives < 1


async def wait_for_open_drive(slots: DriveSlots, report: Callable[[str], None]) -> None:
    """Wait until a drive of a starting node is open: the drives alone store the layout. `report` gets each new cause.

    Raises ConfigError if no drive can be expected to open without an operator.
    """
    reported = ""
    while all(drive.layout is None for drive in slots.drives):
        causes = _explain_wait([one for one in slots.drives if isinstance(one, AbsentDrive)])
        if causes != reported:
            report(reported := causes)
        await slots.wait_changed()


def _explain_wait(drives: Sequence[AbsentDrive]) -> str:
    by_reason: dict[str, list[str]] = {}
    for drive in drives:
        reason = drive.reason.replace(str(drive.root), "the directory")
        by_reason.setdefault(reason, []).append(str(drive.root))
    causes = "; ".join(f"{', '.join(paths)}: {reason}" for reason, paths in by_reason.items())
    if any(drive.state in _PASSING for drive in drives):
        return causes
    raise ConfigError(
        f"cannot start, because no drive of this node can be used. {causes}. When the disks work again, start the "
        "node, which verifies them; `storectl drive readmit --all` does that without starting it"
    )

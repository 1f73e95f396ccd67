"""Describes a change of the erasure code that is in progress, or advises one, for the status of the cluster."""

from collections.abc import Sequence
from functools import lru_cache, partial
from statistics import median_low

from cluster.admin.api.status import CodeAdvice, CodeChangeInfo, MoveInfo
from cluster.drives.drive import ANSWERING, FULL, STAGING, DriveState, DriveStatus
from cluster.healing.rebalance.progress import RecodingProgress
from cluster.layout.document import Layout
from cluster.layout.members import DriveEntry
from cluster.layout.partitions import Code
from cluster.node.core import Core
from cluster.topology.changes.drive_list import usable_drives
from cluster.topology.planner.code_advice import Rating, advise_code
from cluster.topology.planner.model import Disk
from cluster.topology.planning import disks_of

STUCK_OBJECTS = (
    "some objects are unreadable, or their new shards do not fit: see RecodingFailed in the log"
)


def describe_code_change(
    core: Core, drives: Sequence[DriveStatus], measured: RecodingProgress
) -> CodeChangeInfo | None:
    """Returns the progress of the change of the code, or None if there is none.

    `measured` is the last stored measurement. It is ignored if it belongs to an earlier change.
    """
    layout = core.layout
    if (change := layout.code_change) is None:
        return None
    obstacle = _find_obstacle(core, drives, measured)
    progress = MoveInfo(
        moved_bytes=None, left_bytes=None, seconds_left=None, waits_because=obstacle
    )
    if measured.since == layout.code_since and change.step != "widening":
        rate = measured.bytes_per_second
        left = measured.left_bytes
        progress = MoveInfo(
            moved_bytes=measured.total_bytes - left,
            left_bytes=left,
            seconds_left=left / rate if rate and not obstacle else None,
            waits_because=obstacle,
        )
    return CodeChangeInfo(
        code=str(change.target),
        former=[str(code) for code in change.former],
        step=change.step,
        progress=progress,
    )


def _list_holder_states(layout: Layout, drives: Sequence[DriveStatus]) -> list[DriveState]:
    """Returns the states of the drives that hold a position."""
    placed = {ref.drive for ref in layout.holders}
    return [status.state for status in drives if status.drive in placed]


def _find_obstacle(core: Core, drives: Sequence[DriveStatus], measured: RecodingProgress) -> str:
    """Returns why the change of the code cannot advance, or an empty string."""
    layout = core.layout
    states = _list_holder_states(core.layout, drives)
    if core.background.switch.is_paused_by_operator:
        return "background work is paused"
    if layout.is_gc_paused:
        return "garbage collection is paused after a forced recovery"
    n = layout.target_code.n
    if len(usable_drives(layout)) < n:
        return f"the code needs {n} drives: add a drive, or choose another code"
    if any(state in FULL for state in states):
        return "a drive is full: delete objects, or add a drive"
    if any(state not in STAGING for state in states):
        return "a drive is out of service"
    if measured.stuck and measured.since == layout.code_since:
        return STUCK_OBJECTS
    return ""


async def find_code_advice(core: Core, drives: Sequence[DriveStatus]) -> CodeAdvice | None:
    """Returns a code that would be safer or cheaper on the drives in service, including those not in use yet."""
    layout = core.layout
    if layout.code_change is not None or not layout.drives:
        return None
    if any(state not in STAGING for state in _list_holder_states(layout, drives)):
        return None  # the change could only wait
    # A drive that is not in the layout has not been measured, so it is assumed to have a typical size.
    typical_capacity = median_low(entry.capacity for entry in layout.drives)
    unlisted = [
        DriveEntry(ref.drive, ref.node, typical_capacity)
        for ref in core.rebalancer.known_drives()
        if ref.drive not in layout.entries and _is_active(layout, ref.node)
    ]
    serving = [
        entry
        for entry in (*usable_drives(layout), *unlisted)
        if core.layout_drives.drive(entry.ref).state in ANSWERING
    ]
    disks = tuple(disks_of(layout, serving))
    return await core.runtime.offload(partial(_advise, disks, layout.code))


def _is_active(layout: Layout, node: int) -> bool:
    return any(entry.node == node and entry.state == "active" for entry in layout.nodes)


@lru_cache(maxsize=1)
def _advise(disks: tuple[Disk, ...], code: Code) -> CodeAdvice | None:
    """Runs the planner to find a better code. The result is cached, because every status asks for it."""
    ratings = advise_code(disks, code.k, code.m)
    if ratings is None:
        return None
    now, better = ratings
    return CodeAdvice(code=f"{better.k}+{better.m}", benefit=_describe_benefit(now, better))


def _describe_benefit(now: Rating, better: Rating) -> str:
    """Returns what the better code gains, as a phrase that completes "the store would"."""
    benefits = []
    parity = better.m
    if better.safety.survives_a_machine > now.safety.survives_a_machine:
        benefits.append("survive the loss of a machine")
    elif better.safety > now.safety:
        benefits.append(f"survive the loss of {'a drive' if parity == 1 else f'{parity} drives'}")
    # Without parity, the present drives are not all in use, so the space cannot be compared.
    percent = round(100 * (better.usable_bytes / now.usable_bytes - 1)) if now.m else 0
    if abs(percent) > 1:
        benefits.append(f"have {abs(percent)}% {'more' if percent > 0 else 'less'} usable space")
    return " and ".join(benefits)

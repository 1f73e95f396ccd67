"""Describes the moves that are in progress, for the status of the cluster."""

from contextlib import suppress

import trio

from cluster.admin.api.status import MoveInfo
from cluster.base.errors import ClusterError
from cluster.healing.rebalance.progress import MoveProgress, progress_document
from cluster.layout.document import Layout
from cluster.node.core import Core
from cluster.topology.safe_steps import SafeSteps

_READ_SECONDS = 3.0
_OBSTACLES = {
    "": "",
    "drives": "a drive that it needs is out of service or full",
    "space": "the drives that are to receive it lack free space: delete objects, or add a drive",
}


async def read_move_progress(core: Core) -> MoveProgress:
    """Returns the last measurement, or an empty one if none can be read within three seconds."""
    with suppress(ClusterError), trio.move_on_after(_READ_SECONDS):
        return await progress_document(core.registers).read()
    return MoveProgress()


def describe_moves(core: Core, progress: MoveProgress) -> MoveInfo | None:
    """Returns the progress of the moves and rebuilds that the layout has planned, or None if there are none."""
    if not core.layout.has_moves:
        return None
    if not progress.since:  # nothing has been measured yet
        return MoveInfo(moved_bytes=None, left_bytes=None, seconds_left=None, waits_because="")
    rate = progress.bytes_per_second
    is_paused = core.background.switch.is_paused_by_operator
    obstacle = "background work is paused" if is_paused else _OBSTACLES[progress.obstacle]
    if not obstacle and core.layout.code_change and not SafeSteps(core.layout).can_move():
        obstacle = "it would lower the fault tolerance until the change of the code has ended"
    return MoveInfo(
        moved_bytes=progress.moved_bytes,
        left_bytes=progress.left_bytes,
        seconds_left=progress.left_bytes / rate if rate and not obstacle else None,
        waits_because=obstacle,
    )


def list_move_warnings(layout: Layout, progress: MoveProgress) -> list[str]:
    """Says why drives are not rebuilt, and why planned moves do not begin."""
    warnings = [progress.refusal] if progress.refusal else []
    if progress.obstacle and layout.has_moves:
        warnings.append(f"data cannot move, because {_OBSTACLES[progress.obstacle]}")
    return warnings

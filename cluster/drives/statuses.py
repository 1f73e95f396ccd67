"""Asks several drives for their statuses, without waiting long for any."""

from collections.abc import Sequence
from contextlib import suppress
from functools import partial

import trio
from msgspec.structs import replace

from cluster.base.supervision import run_together
from cluster.drives.drive import ANSWERING, Drive, DriveError, DriveStatus

_STATUS_SECONDS = 5.0
# A drive answers without what it has not read from its disk by then, so that at least its path arrives in time.
STATUS_DISK_SECONDS = _STATUS_SECONDS - 1


async def collect_statuses(drives: Sequence[Drive]) -> dict[int, DriveStatus]:
    """Asks the drives concurrently. Returns the answers that arrive within five seconds, by index in `drives`."""
    statuses: dict[int, DriveStatus] = {}

    async def ask(index: int) -> None:
        with suppress(DriveError), trio.move_on_after(_STATUS_SECONDS):
            statuses[index] = await drives[index].status()

    await run_together(*(partial(ask, index) for index in range(len(drives))))
    return statuses


async def ask_statuses(drives: Sequence[Drive]) -> list[DriveStatus]:
    """Returns a status for each drive within five seconds, also for one that does not answer."""
    statuses = await collect_statuses(drives)
    return [statuses.get(index) or _describe_late(drive) for index, drive in enumerate(drives)]


def _describe_late(drive: Drive) -> DriveStatus:
    """Returns the status of a drive that has not answered in time.

    If it is in service, it keeps its state, because it is only busy. What it holds is then unknown.
    """
    status = DriveStatus.missing(drive.drive_id, "it does not answer")
    if drive.state not in ANSWERING:
        return status
    name = f"drive {drive.drive_id.hex()[:8]}"
    return replace(status, state=drive.state, path=name, reason=explain_late_status(name))


def explain_late_status(drive: str) -> str:
    """Returns the reason in the status of a drive that is in service, but slow. `drive` is its path or name."""
    return f"{drive} is in service, but too slow to report what it holds, so the status does not rely on it"

"""Handles the operation that reports the latency of drives, and the progress of their repair.

Each request is a sample, so a node does no work for this while it is not asked.
"""

from collections import defaultdict
from functools import partial

import trio

from cluster.admin.api import drives as api
from cluster.admin.service import AdminContext, AdminOperation
from cluster.admin.trends import LatencyTrend, RepairTrend
from cluster.base.ids import DriveId
from cluster.drives.drive import Drive
from cluster.engine.running_calls import DRIVE_CALL_SECONDS
from cluster.node.running import Node

_STATUS_SECONDS = 1.0  # a slow drive must not keep back its own latency


class VitalsHandler:
    """The handler of GetDriveVitals, with the earlier samples of this node's drives."""

    def __init__(self) -> None:
        self._latencies = defaultdict[DriveId, LatencyTrend](LatencyTrend)
        self._repairs = defaultdict[DriveId, RepairTrend](RepairTrend)

    def operation(self) -> AdminOperation[api.GetDriveVitals]:
        """Returns the entry for the table of operations."""
        return AdminOperation(api.GetDriveVitals, self._get_vitals)

    async def _get_vitals(
        self, context: AdminContext, request: api.GetDriveVitals
    ) -> api.VitalsReport:
        answers, unreachable = await context.ask_nodes(request, partial(self._sample, context.node))
        drives = [drive for answer in answers.values() for drive in answer.drives]
        return api.VitalsReport(drives=drives, unreachable=unreachable)

    async def _sample(self, node: Node) -> api.VitalsReport:
        """Returns the vitals of this node's drives. A drive that does not answer in time has no repair progress."""
        drives = node.slots.drives
        queues = dict[DriveId, int | None]()

        async def read_queue(drive: Drive) -> None:
            queues[drive.drive_id] = (await drive.status()).missing_shards

        with trio.move_on_after(_STATUS_SECONDS):
            async with trio.open_nursery() as nursery:
                for drive in drives:
                    nursery.start_soon(read_queue, drive)
        vitals = [self._update(drive.drive_id, queues.get(drive.drive_id)) for drive in drives]
        return api.VitalsReport(drives=vitals, unreachable=[])

    def _update(self, drive: DriveId, queued: int | None) -> api.DriveVitals:
        now = trio.current_time()
        return api.DriveVitals(
            drive=drive.hex(),
            **self._latencies[drive].update(now, _sum_call_times(drive))._asdict(),
            repair=None if queued is None else self._repairs[drive].update(now, queued),
        )


def _sum_call_times(drive: DriveId) -> list[float]:
    """Returns the histogram of all kinds of calls to a drive."""
    series = DRIVE_CALL_SECONDS.series.copy()  # threads add to it
    own = [numbers for (label, _), numbers in series.items() if label == drive.hex()[:8]]
    return [sum(numbers[index] for numbers in own) for index in range(DRIVE_CALL_SECONDS.width)]

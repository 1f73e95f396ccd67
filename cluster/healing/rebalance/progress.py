"""Measures how far the moves and the recoding have come, and publishes that in a system document for all nodes.

The figures are estimates. A position counts as moved in proportion to how far the repair queue of its new drive has
shrunk. That queue fills while the drive copies the rows, so this first phase shows no progress.
"""

from collections import deque
from collections.abc import Collection, Mapping
from contextlib import suppress
from functools import partial
from typing import Literal

import msgspec
import trio
from msgspec.structs import replace

from cluster.base.activity import ActivitySignal, ActivityWatch
from cluster.base.errors import ClusterError
from cluster.base.ids import DriveId
from cluster.base.runtime import Runtime
from cluster.drives.drive import FULL
from cluster.healing.rebalance.inventory import Inventory
from cluster.healing.rebalance.next_steps import find_movable, plan_wave
from cluster.healing.rebalance.rebalancer import Rebalancer
from cluster.layout.partitions import Position
from cluster.metadata.document import Document
from cluster.metadata.register_client import RegisterClient
from cluster.topology.changes.code import list_witnesses
from cluster.topology.safe_steps import SafeSteps

_PERIOD_SECONDS = 4.0  # between two measurements
_WINDOW_SECONDS = 600.0  # over which a rate is measured
_RATE_SECONDS = 10.0  # no rate is given for a shorter time
_STALLED_SECONDS = 60.0  # nor after this long without progress

# Why no position is moving although some should. It is empty if they are moving, or are about to.
type Obstacle = Literal["", "drives", "space"]


class RecodingProgress(msgspec.Struct, frozen=True, array_like=True):
    """The bodies that a change of the code rewrites. Sizes do not include parity."""

    since: int = 0  # Layout.code_since; 0 until all drives have counted their outdated bodies
    total_bytes: int = 0
    left_bytes: int = 0
    bytes_per_second: int = 0  # 0 if it is not known
    stuck: int = 0  # rows with a body that is unreadable or does not fit


class MoveProgress(msgspec.Struct, frozen=True, array_like=True):
    """The document `moves` (docs/formats/background-work.md). Sizes are those of shards, and so include parity."""

    since: int = 0  # the epoch in which the present moves were first seen; 0 if there are none
    moved_bytes: int = 0
    left_bytes: int = 0
    bytes_per_second: int = 0  # 0 if it is not known
    obstacle: Obstacle = ""
    longest_queues: Mapping[DriveId, int] = {}  # of each drive that is receiving shards
    refusal: str = ""  # why overdue drives are not rebuilt, or new ones not used
    recoding: RecodingProgress = RecodingProgress()


_decoder = msgspec.msgpack.Decoder(MoveProgress)


def progress_document(registers: RegisterClient) -> Document[MoveProgress]:
    """Returns the document with the last measurement."""
    return Document(registers, b"moves", _decoder, MoveProgress())


def measure_moves(before: MoveProgress, inventory: Inventory) -> MoveProgress:
    """Returns the progress, without a rate and a refusal. `before` is the last measurement. Pure."""
    layout = inventory.layout
    statuses = inventory.statuses
    since = before.since or layout.epoch
    positions = [position for partition in layout.partitions for position in partition.positions]
    receivers = [position.drive for position in positions if not position.data_complete]
    queues = {
        drive: statuses[drive].missing_shards or 0 for drive in receivers if drive in statuses
    }
    longest_queues = {
        drive: max(queues.get(drive, 0), before.longest_queues.get(drive, 0)) for drive in receivers
    }

    moved = 0.0
    left = 0.0
    for partition in layout.partitions:
        size = inventory.position_bytes(partition)
        for position in partition.positions:
            done = _find_done(position, since, inventory, longest_queues)
            moved += size * done
            # A position can be incomplete from one move while the next is already planned.
            moves_left = 0.0 if position.data_complete else 1 - done
            if position.learner is not None:
                moves_left += 1
            left += size * moves_left
    obstacle = _find_obstacle(inventory, positions)
    return MoveProgress(since, round(moved), round(left), 0, obstacle, longest_queues)


def _find_done(
    position: Position, since: int, inventory: Inventory, longest_queues: Mapping[DriveId, int]
) -> float:
    """Returns the fraction of a position that has reached its drive in the moves that began in the epoch `since`."""
    if position.data_complete:
        return 1.0 if position.since >= since else 0.0
    drive = position.drive
    if not position.voting or not longest_queues[drive] or drive not in inventory.reports:
        return 0.0
    status = inventory.statuses.get(drive)
    queued = 0 if status is None else status.missing_shards or 0
    return 1 - queued / longest_queues[drive]


def measure_recoding(before: RecodingProgress, inventory: Inventory) -> RecodingProgress:
    """Returns the progress, without a rate. It stays as `before` while a drive has not counted its bodies. Pure."""
    layout = inventory.layout
    reports = [inventory.reports.get(drive) for drive in list_witnesses(layout)]
    counted = [report for report in reports if report is not None and report.outdated_bytes >= 0]
    if before.since != layout.code_since:
        before = RecodingProgress()
    if len(counted) < len(reports):
        return before
    left = sum(report.outdated_bytes for report in counted)
    stuck = sum(report.stuck for report in counted)
    return RecodingProgress(layout.code_since, max(before.total_bytes, left), left, 0, stuck)


def _find_obstacle(inventory: Inventory, positions: Collection[Position]) -> Obstacle:
    """Returns why the moves stand still: because "drives" are down, or for lack of "space". It is "" if they do not.

    If moves have begun, their receiving drives decide. Otherwise it depends on why the next wave cannot begin.
    """
    receivers = {position.receiver for position in positions if not position.is_settled}
    if receivers and all(inventory.state_of(drive) in FULL for drive in receivers):
        return "space"
    if receivers:
        return "drives" if receivers.isdisjoint(inventory.reports) else ""
    states = {ref.drive: inventory.state_of(ref.drive) for ref in inventory.refs}
    movable = find_movable(inventory.layout, states)
    if not movable:
        return "drives" if SafeSteps(inventory.layout).can_move() else ""
    is_cleaning = any(report.stale or report.has_old_tags for report in inventory.reports.values())
    is_tied = inventory.layout.system_set in {target.partition for target in movable}
    if is_cleaning or is_tied:
        return ""  # both end by themselves
    return "" if plan_wave(inventory, movable) else "space"


class _Rate:
    """The rate at which a number of bytes has grown in the last ten minutes."""

    def __init__(self) -> None:
        self._samples = deque[tuple[float, int]]()  # times and bytes

    def note(self, done_bytes: int | None) -> int:
        """Returns bytes per second, or 0 if that is not known. None says that the work stands still."""
        if done_bytes is None:
            self._samples.clear()
            return 0
        now = trio.current_time()
        self._samples.append((now, done_bytes))
        while self._samples[0][0] < now - _WINDOW_SECONDS:
            self._samples.popleft()
        earlier = [done for time, done in self._samples if time <= now - _STALLED_SECONDS]
        if earlier and earlier[-1] >= done_bytes:
            return 0
        first_time, first_bytes = self._samples[0]
        seconds = now - first_time
        if seconds < _RATE_SECONDS:
            return 0
        return max(0, round((done_bytes - first_bytes) / seconds))


class MoveRecorder:
    """Keeps the document up to date while this node's rebalancer is the one that acts."""

    def __init__(self, rebalancer: Rebalancer, registers: RegisterClient, runtime: Runtime) -> None:
        self._rebalancer = rebalancer
        self._registers = registers
        self._runtime = runtime
        self._document = progress_document(registers)
        self._last: MoveProgress | None = None  # None until this node has read it
        self._moving = _Rate()
        self._recoding = _Rate()

    async def run(self, activity: ActivitySignal) -> None:
        """Runs until cancelled."""
        watch = ActivityWatch(activity)
        while True:
            await trio.sleep(_PERIOD_SECONDS)
            with suppress(ClusterError):  # no quorum now: the next round tries again
                if self._rebalancer.is_acting:
                    await self._record()
                else:
                    self._last = None
                    self._moving = _Rate()
                    self._recoding = _Rate()
                await watch.rest()

    async def _record(self) -> None:
        """Measures the moves and the recoding, and writes the document if it has changed. Raises ClusterError."""
        if self._last is None:
            self._last = await self._document.read()
        last = self._last
        progress = MoveProgress()
        recoding = RecodingProgress()
        layout = self._registers.layout()
        if layout.has_moves or layout.code_change is not None:
            inventory = await self._rebalancer.take_inventory()
            if inventory.layout is not layout or layout is not self._registers.layout():
                return  # the drives have refused to report under the old epoch
            if layout.has_moves:
                progress = await self._runtime.offload(partial(measure_moves, last, inventory))
            if layout.code_change is not None and layout.code_change.step != "widening":
                recoding = measure_recoding(last.recoding, inventory)
        is_running = not self._rebalancer.is_paused
        # None tells a rate that its work stands still.
        moved = None
        if is_running and progress.since and not progress.obstacle:
            moved = progress.moved_bytes
        recoded = None
        if is_running and recoding.since:
            recoded = recoding.total_bytes - recoding.left_bytes
        progress = replace(
            progress,
            bytes_per_second=self._moving.note(moved),
            refusal=self._rebalancer.refusal,
            recoding=replace(recoding, bytes_per_second=self._recoding.note(recoded)),
        )
        if progress != last:
            self._last = await self._document.update(lambda _: progress)

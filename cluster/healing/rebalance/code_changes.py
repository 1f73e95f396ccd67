"""Takes a change of the erasure code through its steps (cluster.topology.changes.code), as a part of the rebalancer.

The nodes of the drives do the work: they copy the rows for a resize (layout_changes.py), and recode the bodies
(cluster.healing.recoding).
"""

from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from functools import partial

import attrs
import trio

from cluster.base.ids import DriveId
from cluster.base.runtime import Runtime
from cluster.drives.drive import VOTING, DriveState
from cluster.healing.rebalance.next_steps import is_whole
from cluster.healing.settings import HealingSettings
from cluster.layout.document import Layout
from cluster.layout.partitions import SYSTEM, Partition
from cluster.layout.votes import voters_of
from cluster.register.anti_entropy import HoldingsReport
from cluster.topology.changes import resize
from cluster.topology.changes.code import (
    begin_recoding,
    end_narrowing,
    follow_reports,
    has_extra_positions,
)
from cluster.topology.changes.drive_list import usable_drives
from cluster.topology.changes.positions import next_epoch
from cluster.topology.planner.model import Assignment
from cluster.topology.planning import plan_assignment, with_more_positions, with_plan
from cluster.topology.safe_steps import SafeSteps
from cluster.topology.system_size import find_system_size

States = Mapping[DriveId, DriveState]
_COMMIT_SECONDS = 1.0  # for the bodies that were complete when the code changed


def plan_resize_steps(layout: Layout, states: States, dead: Collection[DriveId]) -> Layout | None:
    """Returns the next layout, in which each resize that is copying is cancelled or switched if it should be. Pure."""
    usable = {entry.drive for entry in usable_drives(layout)}
    changed = []
    for partition in layout.partitions:
        begun = partition.resize
        if begun is None or begun.switched_since:
            continue
        drives = [position.drive for position in partition.positions]
        is_wanted = begun.new == layout.target_code.n
        # A dead drive is rebuilt first, unless it is about to be dropped.
        has_dead_drive = any(drive in dead for drive in drives[: begun.new])
        are_added_usable = usable.issuperset(drives[begun.old :])
        can_go_on = is_wanted and are_added_usable and not has_dead_drive
        if not can_go_on or not _can_accept(layout, partition, states):
            changed.append(resize.as_before(partition))
        elif not resize.list_receivers(partition):
            changed.append(resize.reading_new(partition, layout.epoch + 1))
    return next_epoch(layout, partitions=layout.partitions_with(*changed)) if changed else None


def plan_narrowing(
    layout: Layout, states: States, reports: Mapping[DriveId, HoldingsReport]
) -> Layout | None:
    """Returns the next layout, in which the partitions that are ready begin to drop their last positions. Pure."""
    changed = []
    for partition in layout.partitions:
        n = layout.target_code.n
        is_ready = partition.is_settled and _are_tagged(
            [position.drive for position in partition.positions[:n]], reports
        )
        if is_ready and len(partition.positions) > n and _can_accept(layout, partition, states):
            changed.append(resize.narrowed(partition, n, layout.epoch + 1))
    return next_epoch(layout, partitions=layout.partitions_with(*changed)) if changed else None


def _can_accept(layout: Layout, partition: Partition, states: States) -> bool:
    """Returns whether the drives that vote now can choose a value in a partition, by both quorums of its resize."""
    voters = voters_of(layout, partition.id)
    down = [ref.drive for ref in voters.refs if states[ref.drive] not in VOTING]
    return not voters.electorate.cannot_accept(voters.bitmap(down))


def _are_tagged(drives: Sequence[DriveId], reports: Mapping[DriveId, HoldingsReport]) -> bool:
    """Returns whether these drives have all reported that their rows are tagged with the present partitions.

    A drive retags its rows after a split. Until then, its totals need all parts of the split partition in one place.
    """
    return all(drive in reports and not reports[drive].has_old_tags for drive in drives)


@attrs.define
class CodeChanger:
    """Decides the steps of a change of the code. `ask_drives` returns the reports of the drives in the given layout."""

    _ask_drives: Callable[[Layout], Awaitable[Mapping[DriveId, HoldingsReport]]]
    _runtime: Runtime
    _settings: HealingSettings
    # The last plan, and the epoch for which it was made.
    _planned: tuple[int, Assignment] | None = attrs.field(init=False, default=None)
    # The epoch from which new bodies get the present code, and when this node first acted on it.
    _code_seen: tuple[int, float] = attrs.field(init=False, default=(0, 0.0))

    async def end_resizes(
        self, layout: Layout, states: States, dead: Collection[DriveId], gone: Collection[DriveId]
    ) -> Layout | None:
        """Returns the next layout for the resizes that have begun, if any. Raises ConfigError if they must wait."""
        if (changed := plan_resize_steps(layout, states, dead)) is not None:
            return changed
        if not any(
            partition.resize and partition.resize.switched_since
            for partition in layout.representatives
        ):
            return None
        reports = await self._ask_drives(layout)
        floors = {drive: report.floor_ms for drive, report in reports.items()}
        return resize.finish_resizes(layout, layout.epoch, floors, gone)

    async def advance(self, layout: Layout, states: States, *, is_paused: bool) -> Layout | None:
        """Returns the next layout of the change, if there is one. Raises ConfigError if it must wait."""
        change = layout.code_change
        if change is None or layout.system_set != SYSTEM:
            return None  # the system registers are untied from their partition first
        if change.step == "widening":
            return await self._advance_widening(
                layout, states, change.target.n, is_paused=is_paused
            )
        reports = await self._ask_drives(layout)
        if change.step == "narrowing":
            narrower = None if is_paused else plan_narrowing(layout, states, reports)
            return narrower or end_narrowing(layout)
        return self._advance_recoding(layout, reports)

    async def _advance_widening(
        self, layout: Layout, states: States, width: int, *, is_paused: bool
    ) -> Layout | None:
        """Adds positions until every partition has `width` of them, and then begins the recoding when that is safe."""
        if any(len(partition.positions) < width for partition in layout.representatives):
            return None if is_paused else await self._widen(layout, states)
        must_move = await self._runtime.offload(SafeSteps(layout).must_move_before_recoding)
        is_ready = _is_system_set_ready(layout, states) and not must_move
        return begin_recoding(layout) if is_ready else None

    def _advance_recoding(
        self, layout: Layout, reports: Mapping[DriveId, HoldingsReport]
    ) -> Layout | None:
        """Follows the drives' reports, but begins to verify only after uploads with the former code had time to end."""
        if self._code_seen[0] != layout.code_since:
            self._code_seen = layout.code_since, trio.current_time()
        _, seen_at = self._code_seen
        is_recoded = {drive: report.is_recoded for drive, report in reports.items()}
        changed = follow_reports(layout, is_recoded)
        # An upload with the former code is stored again at its end, which needs the positions of that code.
        seconds = (
            self._settings.narrow_after_seconds if has_extra_positions(layout) else _COMMIT_SECONDS
        )
        is_early = trio.current_time() < seen_at + seconds
        is_verifying = changed.code_change is not None and changed.code_change.step == "verifying"
        return None if is_verifying and is_early else changed

    async def _widen(self, layout: Layout, states: States) -> Layout | None:
        """Returns the next layout, in which partitions are split as planned or begin to get their further positions.

        It is None if no partition that is too narrow has all its drives. Raises ConfigError if none is ready otherwise.
        """
        n = layout.target_code.n
        if not any(
            len(partition.positions) < n and is_whole(partition, states)
            for partition in layout.partitions
        ):
            return None
        if self._planned is None or self._planned[0] != layout.epoch:
            plan = partial(plan_assignment, layout)
            self._planned = layout.epoch, await self._runtime.offload(plan)
        assignment = self._planned[1]
        if len(assignment.partitions) > len(layout.partitions):
            return with_plan(layout, assignment)  # the partitions are split first
        reports = await self._ask_drives(layout)

        def is_ready(widened: Partition) -> bool:
            drives = [position.drive for position in widened.positions]
            return _are_tagged(drives, reports) and all(
                states[drive] in VOTING and widened.id not in reports[drive].stale
                for drive in drives
            )

        return with_more_positions(layout, assignment, is_ready)


def _is_system_set_ready(layout: Layout, states: States) -> bool:
    """Returns whether the system set has as much redundancy as the target code, as far as the drives allow."""
    down = [drive for drive, state in states.items() if state not in VOTING]
    is_changing = bool(layout.system_next or layout.system_previous)
    return not is_changing and find_system_size(layout, down) is None

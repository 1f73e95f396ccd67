"""Chooses the next steps of the moves that the layout has planned. Pure.

A dead drive's positions are all rebuilt at once. The others move in waves: a drive begins to receive further positions
only when it has completed those of its last wave, and a partition moves one position at a time, in an order that keeps
its fault tolerance.
"""

from collections import Counter
from collections.abc import Callable, Collection, Mapping
from contextlib import suppress
from functools import partial

from cluster.base.errors import ConfigError
from cluster.base.ids import DriveId, PartitionId
from cluster.drives.drive import STAGING, VOTING, DriveState
from cluster.healing.rebalance.inventory import Inventory
from cluster.layout.document import Layout
from cluster.layout.partitions import SYSTEM, DriveRef, Partition, Position
from cluster.layout.validation import MAX_SYSTEM_DRIVES
from cluster.topology.changes.drive_list import usable_drives
from cluster.topology.changes.handover import begun, cancelled
from cluster.topology.changes.positions import (
    PositionRef,
    PositionStep,
    find_fallback,
    list_moving,
    position_at,
    replacing,
)
from cluster.topology.changes.refusals import WrongStepError
from cluster.topology.changes.system_set import (
    begin_system_change,
    cancel_system_change,
    choose_system_drives,
    list_system_drives,
)
from cluster.topology.safe_steps import SafeSteps
from cluster.topology.system_size import find_system_size, is_system_set_leaving
from cluster.topology.tolerance import partition_tolerates, placement_tolerates

# The fraction of its size that a drive must have left after a wave, beyond its reserve.
_MARGIN = 0.02


def plan_endings(
    layout: Layout, states: Mapping[DriveId, DriveState], dead: Collection[DriveId]
) -> dict[PositionRef, PositionStep]:
    """Returns the steps that cancel handovers which are still copying rows, but should not go on.

    A handover is cancelled if its learner is down and writes may depend on it, if the learner is no longer usable,
    or if a dead drive of the partition must be rebuilt first.
    """
    usable = {entry.drive for entry in usable_drives(layout)}
    steps = dict[PositionRef, PositionStep]()
    for target, position in list_moving(layout):
        if position.handover != "copying" or position.learner is None:
            continue
        learner = position.learner.drive
        drives = [member.drive for member in layout.partition(target.partition).positions]
        # A partition of one or two drives cannot accept writes without the learner.
        is_needed = len(drives) <= 2 or any(states[drive] not in VOTING for drive in drives)
        is_stalled = states[learner] not in VOTING and is_needed
        blocks_rebuild = any(drive in dead for drive in drives)
        if is_stalled or learner not in usable or blocks_rebuild:
            steps[target] = cancelled
    return steps


def plan_rebuilds(
    layout: Layout, states: Mapping[DriveId, DriveState], dead: Collection[DriveId]
) -> dict[PositionRef, PositionStep]:
    """Gives the positions of dead drives to their fallbacks or learners, where the partition allows it."""
    usable = {entry.drive for entry in usable_drives(layout)}
    steps = dict[PositionRef, PositionStep]()
    for target, position in list_moving(layout):
        if position.drive not in dead:
            continue
        for new in _list_heirs(position, states, usable):
            # The planner has spread the drives, and what the code cannot rebuild is lost whatever happens here.
            step = partial(replacing, new=new, force=True, accept_data_loss=bool(position.recovery))
            with suppress(ConfigError):
                if step(layout, target).drive == new.drive:
                    steps[target] = step
                    break
    return steps


def _list_heirs(
    position: Position, states: Mapping[DriveId, DriveState], usable: Collection[DriveId]
) -> list[DriveRef]:
    """Returns the drives that may take the position of a dead one now, the best first.

    The *fallback* is the position's previous drive, if that still has the shards. The learner is the planner's choice.
    """
    fallback = find_fallback(position)
    learner = position.learner
    learners = [learner] if learner is not None and states[learner.drive] in STAGING else []
    if fallback is None or states[fallback.drive] not in STAGING:
        return learners
    if position.voting:
        return [fallback]  # any other drive would make it delete its shards
    return [fallback, *learners] if fallback.drive in usable else learners


def find_movable(
    layout: Layout, states: Mapping[DriveId, DriveState]
) -> dict[PositionRef, DriveRef]:
    """Returns the positions, with their learners, whose handover the layout and the states allow to begin.

    Those of one partition are in the order of preference. Among equally urgent moves, the learners take turns, so that
    all of them copy at the same time.
    """
    if not layout.has_moves:
        return {}
    busy = {position.receiver for _, position in list_moving(layout) if not position.is_settled}
    usable = {entry.drive for entry in usable_drives(layout)}
    free = {drive for drive in usable - busy if states[drive] is DriveState.ACTIVE}
    safe_steps = SafeSteps(layout)
    first_choices = Counter[DriveRef]()  # in how many partitions each learner comes first so far
    movable: dict[PositionRef, DriveRef] = {}
    for partition in layout.partitions:
        learners = {
            number: position.learner
            for number, position in enumerate(partition.positions)
            if position.learner is not None and position.learner.drive in free
        }
        if not learners or not is_whole(partition, states) or _awaits_resize(layout, partition):
            continue
        preferred: list[int] = []
        for equally_urgent in safe_steps.rank_moves(partition):
            loads = {
                number: first_choices[learners[number]]
                for number in equally_urgent
                if number in learners
            }
            preferred += sorted(loads, key=loads.__getitem__)
        if preferred:
            first_choices[learners[preferred[0]]] += 1
        for number in preferred:
            movable[PositionRef(partition.id, number)] = learners[number]
    return movable


def is_whole(partition: Partition, states: Mapping[DriveId, DriveState]) -> bool:
    """Returns whether a partition is settled, and all its drives vote."""
    return partition.is_settled and all(
        states[position.drive] in VOTING for position in partition.positions
    )


def _awaits_resize(layout: Layout, partition: Partition) -> bool:
    """Returns whether a change of the code has yet to widen or narrow a partition, whose moves then wait.

    A resize goes first because it is quick, whereas a move would hold it up until all shards are copied.
    """
    change = layout.code_change
    return change is not None and (
        change.step == "narrowing" or len(partition.positions) < change.target.n
    )


def plan_wave(
    inventory: Inventory, movable: Mapping[PositionRef, DriveRef]
) -> dict[PositionRef, PositionStep]:
    """Returns the steps that begin some of the `movable` handovers, at most one in each partition.

    A learner must have the space for all positions that it gets, and must have deleted the rows from an earlier stay in
    the partition. The partition that holds the system registers cannot move until it is untied from them.
    """
    layout = inventory.layout
    reports = inventory.reports
    incoming = Counter[DriveId]()
    moving = set[PartitionId]()
    steps = dict[PositionRef, PositionStep]()
    for target, learner in movable.items():
        partition = layout.partition(target.partition)
        report = reports.get(learner.drive)
        others = [reports.get(position.drive) for position in partition.positions]
        if target.partition in moving or report is None or target.partition in report.stale:
            continue
        # Until the drives have tagged their rows, their totals need all parts of a split partition in one place.
        are_tagged = all(other is not None and not other.has_old_tags for other in others)
        if target.partition == layout.system_set or not are_tagged:
            continue
        size = inventory.position_bytes(partition)
        usage = inventory.usage.get(learner.drive)
        if usage is None:
            continue
        if incoming[learner.drive] + size <= usage.available - _MARGIN * usage.total:
            incoming[learner.drive] += size
            moving.add(target.partition)
            steps[target] = _begin_for(learner)
    return steps


def _begin_for(learner: DriveRef) -> PositionStep:
    """Returns a step that begins a handover, unless a new plan has given the position another learner meanwhile."""

    def step(layout: Layout, target: PositionRef) -> Position:
        if position_at(layout, target).learner != learner:
            raise WrongStepError(f"{target} has another replacement now")
        return begun(layout, target)

    return step


def plan_system_change(
    layout: Layout, states: Mapping[DriveId, DriveState], dead: Collection[DriveId]
) -> Callable[[Layout], Layout] | None:
    """Returns the change that the system set needs before the moves can go on, or None.

    If it has drives of its own, it moves off those that are leaving. In a new store it is *tied* to the drives of one
    partition instead, and must be untied before that partition can move or change its code.
    """
    if any(ref.drive in dead for ref in layout.system_next):
        return cancel_system_change  # it would wait for that drive
    if layout.system_next or layout.system_previous:
        return None
    avoid = {drive for drive, state in states.items() if state not in VOTING}
    if layout.system_set == SYSTEM:
        return _move_system_set(layout, avoid, dead) if is_system_set_leaving(layout) else None
    positions = layout.partition(layout.system_set).positions
    is_moving = any(position.learner and position.drive not in avoid for position in positions)
    must_untie = is_moving or layout.code_change is not None
    if not must_untie or not all(position.voting for position in positions):
        return None
    if len(positions) <= MAX_SYSTEM_DRIVES:
        return list_system_drives
    return _move_system_set(layout, avoid, dead)


def _move_system_set(
    layout: Layout, avoid: Collection[DriveId], dead: Collection[DriveId]
) -> Callable[[Layout], Layout] | None:
    """Returns the change that moves the system set to the best drives outside `avoid`, or None if it must wait.

    It waits while the new set would survive fewer failures than both the present one and the ideal one, because a drive
    in `avoid` may only be restarting (I34).
    """
    size = find_system_size(layout, avoid, must_move=True)
    ideal_size = find_system_size(layout, (), must_move=True)
    if size is None or ideal_size is None:
        return None
    new = placement_tolerates(layout, choose_system_drives(layout, size, avoid))
    ideal = placement_tolerates(layout, choose_system_drives(layout, ideal_size))
    if new.falls_below(partition_tolerates(layout, SYSTEM, dead), ideal):
        return None
    return partial(begin_system_change, size=size, avoid=avoid)

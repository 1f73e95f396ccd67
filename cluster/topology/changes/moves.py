"""Carries the move of a position on, step by step, until its successor has it. Pure.

Between two steps the layout alone says what is under way: a position names its successor as the learner. So any node
can continue after any restart. A drive that holds system registers passes these on first.
"""

from collections.abc import Collection
from contextlib import suppress

from cluster.base.ids import DriveId
from cluster.layout.document import SYSTEM_SIZES, Layout
from cluster.topology.changes.positions import (
    PositionRef,
    holds_system_registers,
    position_at,
    replace_drive,
    switch_move,
)
from cluster.topology.changes.refusals import NotInLayoutError, WrongStepError
from cluster.topology.changes.system_set import (
    begin_system_change,
    cancel_system_change,
    choose_system_drives,
)


def continue_move(layout: Layout, place: PositionRef, down: Collection[DriveId]) -> Layout:
    """Does the next step. Raises LayoutRefusedError while that has to wait.

    `down`: drives that do not answer. If the present drive of the position is one, it is replaced like a dead one.
    """
    old = position_at(layout, place)
    if old.learner is None:
        raise WrongStepError(f"{place} does not move")
    is_down = old.drive in down
    if is_down and old.ref in layout.system_next:
        return cancel_system_change(layout)  # which would wait for this drive
    if holds_system_registers(layout, place):
        return _leave_system_set(layout, {old.drive, *down})
    if is_down:  # whoever named the successor has accepted what that means
        return replace_drive(layout, place, old.learner, accept_data_loss=True, force=True)
    return switch_move(layout, place)


def _leave_system_set(layout: Layout, avoid: Collection[DriveId]) -> Layout:
    """Begins to move the system registers to other drives: as many as now, or as many as there are."""
    size = 1
    for larger in SYSTEM_SIZES:
        if larger <= max(len(layout.system_drives), 1):
            with suppress(NotInLayoutError):
                choose_system_drives(layout, larger, avoid)
                size = larger
    return begin_system_change(layout, size, avoid=avoid)

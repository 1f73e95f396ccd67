"""Advances, at feature level 1, the move of a position step by step, until its successor holds it.

The layout alone records the progress of a move, by naming the successor as the position's learner, so any node can
continue it after a restart. If the old drive holds system registers, they are moved first. Version 1.0 begins such
moves for working drives, too.
"""

from collections.abc import Collection

from cluster.base.ids import DriveId
from cluster.layout.document import Layout
from cluster.topology.changes.positions import (
    PositionRef,
    begin_replacement,
    holds_system_registers,
    position_at,
    switch_move,
)
from cluster.topology.changes.refusals import WrongStepError
from cluster.topology.changes.system_set import (
    cancel_system_change,
    leave_system_set,
)


def continue_move(layout: Layout, target: PositionRef, down: Collection[DriveId]) -> Layout:
    """Returns the layout after the next step of a move. Raises LayoutRefusedError if that step has to wait.

    `down` holds the drives that do not respond. If the position's current drive is among them, it is replaced like a
    dead drive.
    """
    old = position_at(layout, target)
    if old.learner is None:
        raise WrongStepError(f"{target} is not moving")
    is_down = old.drive in down
    if is_down and old.ref in layout.system_next:
        return cancel_system_change(layout)  # that change would wait for this drive
    if holds_system_registers(layout, target):
        return leave_system_set(layout, {old.drive, *down})
    if is_down:  # the risks were accepted when the successor was designated
        return begin_replacement(layout, target, old.learner, accept_data_loss=True, force=True)
    return switch_move(layout, target)

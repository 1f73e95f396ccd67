"""Advances, at feature level 1, the move of a position step by step, until its successor holds it.

The layout alone records the progress of a move, by naming the successor as the position's learner, so any node can
continue it after a restart. If the old drive holds system registers, they are moved first. Version 1.0 begins such
moves for working drives, too.
"""

from collections.abc import Collection
from contextlib import suppress
from functools import partial

from cluster.base.errors import ClusterError
from cluster.base.ids import DriveId, NodeId
from cluster.drives.drive import ANSWERING
from cluster.layout.document import Layout
from cluster.layout.levels import SECOND_LEVEL
from cluster.layout.validation import system_sizes
from cluster.metadata.register_client import RegisterClient
from cluster.topology.agreement import LayoutAgreement
from cluster.topology.changes.positions import (
    PositionRef,
    begin_replacement,
    holds_system_registers,
    list_moving,
    position_at,
)
from cluster.topology.changes.refusals import NotInLayoutError, WrongStepError
from cluster.topology.changes.system_set import (
    begin_system_change,
    cancel_system_change,
    choose_system_drives,
)
from cluster.topology.changes.version_1_0 import switch_move
from cluster.topology.layout_drives import LayoutDrives


async def advance_moves(
    node: NodeId, agreement: LayoutAgreement, registers: RegisterClient, drives: LayoutDrives
) -> None:
    """Takes the next step of each move to a node's drives. From feature level 2, the rebalancer does that instead."""
    layout = agreement.current
    if layout.feature_level >= SECOND_LEVEL:
        return
    for target, position in list_moving(layout):
        if position.learner is not None and position.learner.node == node:
            with suppress(ClusterError):  # it has to wait for another change, or for a quorum
                if drives.drive(position.learner).state in ANSWERING:
                    step = partial(continue_move, target=target, down=drives.find_down())
                    await agreement.propose(registers, step)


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


def leave_system_set(layout: Layout, avoid: Collection[DriveId]) -> Layout:
    """Begins to move the system registers off some drives, keeping their number if enough drives are eligible."""
    size = 1
    for larger in system_sizes(layout):
        if larger <= max(len(layout.system_drives), 1):
            with suppress(NotInLayoutError):
                choose_system_drives(layout, larger, avoid)
                size = larger
    return begin_system_change(layout, size, avoid=avoid)

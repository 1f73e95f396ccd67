"""Positions move to free drives in steps, each of which follows from the layout alone."""

import pytest
from msgspec.structs import replace

from cluster.base.ids import NodeId
from cluster.healing.version_1_0.moves import continue_move
from cluster.topology.changes.members import set_node_state
from cluster.topology.changes.positions import (
    PositionRef,
    begin_replacement,
    placed_drives,
    position_at,
)
from cluster.topology.changes.refusals import ChangeInFlightError, DataLossError, WrongStepError
from cluster.topology.changes.system_set import begin_system_change, choose_system_drives
from tests.support.topology.layouts import complete_data, drive_ref, make_layout
from tests.support.version_1 import begin_move

PLACE, NEW = PositionRef(0, 0), drive_ref(1, 7)


def settle_system_set(layout):
    """Completes the pending change of the system set."""
    return replace(
        layout, epoch=layout.epoch + 2, system=layout.system_next, system_next=(), system_since=0
    )


def test_a_dead_drive_is_replaced_at_once_unless_it_holds_system_registers():
    layout = make_layout(6, 1, 4, 2)
    assert position_at(begin_replacement(layout, PLACE, NEW), PLACE).ref == NEW


@pytest.mark.parametrize("dead", [True, False])
def test_a_drive_hands_over_its_system_registers_before_its_position(dead):
    layout = make_layout(6, 1, 4, 2, system=3)
    old = layout.system[0]
    down = {old.drive} if dead else set()
    begin = begin_replacement if dead else begin_move
    named = begin(layout, PLACE, NEW)
    assert (position_at(named, PLACE).ref, position_at(named, PLACE).learner) == (old, NEW)
    passing = continue_move(named, PLACE, down)
    assert len(passing.system_next) == 3
    assert old not in passing.system_next
    with pytest.raises(ChangeInFlightError):
        continue_move(passing, PLACE, down)
    moved = continue_move(settle_system_set(passing), PLACE, down)
    position = position_at(moved, PLACE)
    assert (position.ref, position.previous, position.learner) == (NEW, old, None)
    with pytest.raises(WrongStepError):
        continue_move(moved, PLACE, down)


def test_a_change_of_the_system_set_that_waits_for_a_dead_drive_is_given_up():
    layout = begin_system_change(make_layout(6, 1, 4, 2, system=1), 3)
    dead = layout.system_next[1]
    place = next(
        PositionRef(0, i) for i in range(6) if position_at(layout, PositionRef(0, i)).ref == dead
    )
    named = begin_replacement(layout, place, drive_ref(2, 7))
    assert continue_move(named, place, {dead.drive}).system_next == ()


def test_fewer_system_drives_are_better_than_dead_ones():
    layout = make_layout(3, 1, 2, 1, system=3)
    named = begin_replacement(layout, PLACE, NEW)
    assert len(continue_move(named, PLACE, {layout.system[0].drive}).system_next) == 1


def test_the_system_set_never_moves_to_a_drive_that_is_leaving():
    layout = make_layout(6, 1, 4, 2, system=1)
    moving = begin_move(layout, PositionRef(0, 1), drive_ref(2, 7))
    draining = set_node_state(moving, NodeId(3), "draining")
    assert {ref.node for ref in choose_system_drives(draining, 3)} == {1, 4, 5}


def test_data_is_not_given_up_by_naming_a_successor():
    layout = make_layout(3, 1, 2, 1, system=3)
    partial = replace(layout.partitions[0].positions[1], data_complete=False)
    positions = (layout.partitions[0].positions[0], partial, layout.partitions[0].positions[2])
    layout = replace(layout, partitions=(replace(layout.partitions[0], positions=positions),))
    with pytest.raises(DataLossError):
        begin_replacement(layout, PLACE, NEW)
    assert begin_replacement(layout, PLACE, NEW, accept_data_loss=True)


def test_drives_are_needed_until_their_successors_have_all_data():
    layout = make_layout(6, 1, 4, 2)
    old = position_at(layout, PLACE).drive
    moving = begin_move(layout, PLACE, NEW)
    assert placed_drives(moving) == placed_drives(layout)  # the new one holds nothing yet
    moved = continue_move(moving, PLACE, ())
    assert placed_drives(moved) == placed_drives(layout) | {NEW.drive}
    voting = replace(position_at(moved, PLACE), voting=True)
    voting = replace(
        moved,
        partitions=(
            replace(moved.partitions[0], positions=(voting, *moved.partitions[0].positions[1:])),
        ),
    )
    assert old not in placed_drives(complete_data(voting, PLACE))


# -- free drives


def free(*refs):
    found = {}
    for ref in refs:
        found.setdefault(ref.node, []).append(ref.drive)
    return found

"""A new drive takes the position of a dead one."""

import pytest
from msgspec.structs import replace

from cluster.base.ids import NodeId
from cluster.topology.changes.members import set_node_state
from cluster.topology.changes.positions import (
    PositionRef,
    begin_replacement,
    placed_drives,
    position_at,
)
from cluster.topology.changes.refusals import DataLossError
from cluster.topology.changes.system_set import choose_system_drives
from tests.support.topology.layouts import complete_data, designate, drive_ref, make_layout

PLACE, NEW = PositionRef(0, 0), drive_ref(1, 7)


def test_a_dead_drive_is_replaced_at_once():
    layout = make_layout(6, 1, 4, 2)
    assert position_at(begin_replacement(layout, PLACE, NEW), PLACE).ref == NEW


def test_the_system_set_never_moves_to_a_drive_that_is_leaving():
    layout = make_layout(6, 1, 4, 2, system=1)
    moving = designate(layout, PositionRef(0, 1), drive_ref(2, 7))
    draining = set_node_state(moving, NodeId(3), "draining")
    assert {ref.node for ref in choose_system_drives(draining, 3)} == {1, 4, 5}


def test_data_is_not_given_up_by_naming_a_replacement():
    layout = make_layout(3, 1, 2, 1, system=3)
    partial = replace(layout.partitions[0].positions[1], data_complete=False)
    positions = (layout.partitions[0].positions[0], partial, layout.partitions[0].positions[2])
    layout = replace(layout, partitions=(replace(layout.partitions[0], positions=positions),))
    with pytest.raises(DataLossError):
        begin_replacement(layout, PLACE, NEW)
    assert begin_replacement(layout, PLACE, NEW, accept_data_loss=True)


def test_drives_are_needed_until_their_replacements_have_all_data():
    layout = make_layout(6, 1, 4, 2)
    old = position_at(layout, PLACE).drive
    moving = designate(layout, PLACE, NEW)
    assert placed_drives(moving) == placed_drives(layout)  # the new one holds nothing yet
    moved = begin_replacement(moving, PLACE, NEW)
    assert placed_drives(moved) == placed_drives(layout) | {NEW.drive}
    voting = replace(position_at(moved, PLACE), voting=True)
    voting = replace(
        moved,
        partitions=(
            replace(moved.partitions[0], positions=(voting, *moved.partitions[0].positions[1:])),
        ),
    )
    assert old not in placed_drives(complete_data(voting, PLACE))

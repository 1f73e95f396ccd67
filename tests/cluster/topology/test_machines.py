"""Nodes of one machine count as one, where drives are spread and where losses are counted."""

import pytest
from msgspec.structs import replace

from cluster.base.ids import NodeId
from cluster.topology.changes.positions import PositionRef, begin_replacement
from cluster.topology.changes.refusals import TooManyPositionsError
from cluster.topology.changes.system_set import choose_system_drives
from cluster.topology.tolerance import tolerates
from tests.support.topology.layouts import drive_ref, make_layout


def on_machines(layout, *names):
    """The layout, whose nodes name these machines in turn."""
    nodes = zip(layout.nodes, names, strict=True)
    return replace(layout, nodes=tuple(replace(node, machine=name) for node, name in nodes))


def test_the_loss_of_a_machine_is_the_loss_of_its_nodes():
    layout = make_layout(6, 1, 4, 2)
    assert tolerates(layout).write_nodes == 2
    assert tolerates(on_machines(layout, "a", "a", "b", "b", "", "")).write_nodes == 1
    assert tolerates(on_machines(layout, "a", "a", "a", "b", "b", "b")).write_nodes == 0


def test_a_drive_of_a_machine_with_too_many_positions_is_refused_whatever_its_node():
    layout = on_machines(make_layout(6, 1, 4, 2), "a", "a", "b", "b", "c", "c")
    assert begin_replacement(layout, PositionRef(0, 0), drive_ref(2, 7))
    with pytest.raises(TooManyPositionsError, match="3 drives on the machine of node 3"):
        begin_replacement(layout, PositionRef(0, 0), drive_ref(3, 7))


def test_system_drives_are_spread_over_machines():
    layout = on_machines(make_layout(5, 1, 3, 2), "a", "a", "a", "b", "c")
    assert {s.node for s in choose_system_drives(layout, 3)} == {NodeId(1), NodeId(4), NodeId(5)}

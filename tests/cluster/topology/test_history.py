"""Changes of the layout are described in words."""

import pytest
from msgspec.structs import replace

from cluster.base.ids import NodeId
from cluster.layout.encoding import decode_layout, encode_layout
from cluster.layout.members import NodeEntry
from cluster.layout.validation import MAX_HISTORY
from cluster.topology.changes.history import add_to_history, describe_change
from cluster.topology.changes.members import add_node, change_node, remove_node
from cluster.topology.changes.positions import PositionRef, begin_replacement
from cluster.topology.changes.system_set import begin_system_change, cancel_system_change
from tests.support.topology.layouts import designate, drive_ref, make_layout

LAYOUT = make_layout(6, 1, 4, 2)
JOINED = add_node(LAYOUT, NodeEntry(NodeId(9), "n9:1", supported_level=LAYOUT.feature_level))
MOVING = designate(LAYOUT, PositionRef(0, 2), drive_ref(3, 8))
SYSTEM = begin_system_change(LAYOUT, 3)


@pytest.mark.parametrize(
    ("old", "new", "message"),
    [
        (LAYOUT, JOINED, "node 9 joined"),
        (JOINED, remove_node(JOINED, NodeId(9)), "node 9 was removed"),
        (JOINED, change_node(JOINED, NodeId(9), address="n9:2"), "node 9 has the address n9:2"),
        (JOINED, change_node(JOINED, NodeId(9), state="draining"), "node 9 is being retired"),
        (
            JOINED,
            change_node(JOINED, NodeId(9), name="b", fingerprint=bytes(32)),
            "node 9 was renamed to b and has a new key",
        ),
        (LAYOUT, MOVING, "one partition replica is about to move"),
        (
            MOVING,
            designate(MOVING, PositionRef(0, 2), None),
            "one partition replica is no longer moving",
        ),
        (
            MOVING,
            begin_replacement(MOVING, PositionRef(0, 2), drive_ref(3, 8)),
            "one partition replica went to drive 00000000 of node 3",
        ),
        (LAYOUT, SYSTEM, "the cluster's configuration begins to move to 3 drives"),
        (SYSTEM, cancel_system_change(SYSTEM), "the cluster's configuration stays where it is"),
        (
            LAYOUT,
            replace(SYSTEM, nodes=JOINED.nodes),
            "node 9 joined; the cluster's configuration begins to move to 3 drives",
        ),
    ],
)
def test_each_change_has_a_description(old, new, message):
    assert describe_change(old, new) == message


def test_the_layout_keeps_only_its_latest_changes():
    layout = LAYOUT
    for number in range(MAX_HISTORY + 5):
        nodes = (*LAYOUT.nodes, NodeEntry(NodeId(9), f"n9:{number}"))
        changed = replace(layout, epoch=layout.epoch + 1, nodes=nodes)
        layout = add_to_history(layout, changed, at_ms=number)
    assert decode_layout(encode_layout(layout)) == layout
    assert [change.epoch for change in layout.history] == list(range(7, MAX_HISTORY + 7))
    assert layout.history[-1].at_ms == MAX_HISTORY + 4
    assert layout.history[-1].text == f"node 9 has the address n9:{MAX_HISTORY + 4}"

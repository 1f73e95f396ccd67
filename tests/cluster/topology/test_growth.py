"""The system set spans more machines as the cluster grows."""

from msgspec.structs import replace

from cluster.base.ids import NodeId
from cluster.layout.members import DriveEntry, NodeEntry
from cluster.layout.partitions import SYSTEM
from cluster.topology.changes.system_set import begin_system_change, choose_system_drives
from cluster.topology.growth import find_system_size
from tests.support.topology.layouts import drive_ref, make_layout
from tests.support.version_1 import add_pool


def grown_from_one(nodes, k, m):
    """A node with the first set, and others that have joined it."""
    layout = make_layout(1, k + m, k, m)
    entries = [NodeEntry(NodeId(i + 1), "") for i in range(nodes)]  # fmt: skip
    return replace(layout, nodes=tuple(entries))


def free(**counts):
    """Returns free drives. For example, n2=3 gives three drives of node 2."""
    return {
        NodeId(int(node[1:])): [drive_ref(int(node[1:]), 50 + i).drive for i in range(count)]
        for node, count in counts.items()
    }


def test_the_system_set_grows_if_it_then_survives_more_machine_losses():
    alone = grown_from_one(5, 1, 1)
    assert find_system_size(alone) is None
    three = add_pool(alone, "second", free(n2=1, n3=1))
    assert find_system_size(three) == 3
    assert {s.node for s in choose_system_drives(three, 3)} == {1, 2, 3}
    dead = drive_ref(3, 50).drive
    assert find_system_size(three, down=[dead]) is None
    five = add_pool(three, "third", free(n4=1, n5=1))
    assert find_system_size(five) == 5
    changing = begin_system_change(five, 5)
    settled = replace(five, system_set=-1, system=changing.system_next)
    assert find_system_size(settled) is None
    assert (
        find_system_size(make_layout(3, 2, 4, 2)) is None
    )  # all of the first set: it survives a node


def test_a_forced_system_set_on_two_machines_becomes_one_that_either_can_read():
    layout = make_layout(2, 2, 2, 2)
    refs = layout.system_drives
    entries = tuple(DriveEntry(ref.drive, ref.node, 1) for ref in refs)
    forced = replace(
        layout,
        feature_level=2,
        drives=entries,
        system_set=SYSTEM,
        system=refs[:2],
        system_forced=True,
    )
    assert find_system_size(forced) == 4

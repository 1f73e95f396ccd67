"""The system set spans more machines as the cluster grows."""

from msgspec.structs import replace

from cluster.base.ids import NodeId
from cluster.layout.members import DriveEntry, NodeEntry
from cluster.layout.partitions import SYSTEM
from cluster.topology.changes.system_set import begin_system_change, choose_system_drives
from cluster.topology.system_size import find_system_size
from tests.support.topology.layouts import drive_ref, make_layout


def grown_from_one(nodes, k, m):
    """A node with the first set, and others that have joined it."""
    layout = make_layout(1, k + m, k, m)
    entries = [NodeEntry(NodeId(i + 1), "") for i in range(nodes)]  # fmt: skip
    return replace(layout, nodes=tuple(entries))


def with_drives_on(layout, *nodes):
    """Lists the drives of a layout, and a new one on each of these nodes."""
    refs = [*layout.named_drives.values(), *(drive_ref(node, 50) for node in nodes)]
    return replace(layout, drives=tuple(DriveEntry(ref.drive, ref.node, 1) for ref in refs))


def test_the_system_set_grows_if_it_then_survives_more_machine_losses():
    alone = grown_from_one(5, 1, 1)
    assert find_system_size(alone) is None
    three = with_drives_on(alone, 2, 3)
    assert find_system_size(three) == 3
    assert {s.node for s in choose_system_drives(three, 3)} == {1, 2, 3}
    dead = [drive_ref(node, 50).drive for node in (2, 3)]
    assert find_system_size(three, down=dead) is None
    five = with_drives_on(three, 4, 5)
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
        drives=entries,
        system_set=SYSTEM,
        system=refs[:2],
        system_forced=True,
    )
    assert find_system_size(forced) == 4


def test_the_system_set_of_one_drive_follows_its_store_to_a_mirror():
    two_drives = with_drives_on(make_layout(1, 1, 1, 0), 1)
    assert find_system_size(two_drives) is None
    assert find_system_size(replace(two_drives, m=1)) == 2


def test_the_system_set_of_four_drives_is_readable_without_two_as_their_objects_are():
    four_drives = replace(with_drives_on(make_layout(1, 3, 2, 1), 1), m=2)
    assert find_system_size(four_drives) == 4

"""Free drives form as many sets as possible, with at most m drives of each on a machine."""

import pytest
from hypothesis import given, strategies as st
from msgspec.structs import replace

from cluster.base.ids import NodeId
from cluster.layout.document import NodeEntry
from cluster.topology.changes.system_set import begin_system_change, choose_system_drives
from cluster.topology.growth import find_system_size, grow, plan_growth
from tests.topology.layouts import drive_ref, make_layout


def grown_from_one(nodes, k, m, machines=()):
    """A node with the first set, and others that have joined it."""
    layout = make_layout(1, k + m, k, m)
    entries = [NodeEntry(NodeId(i + 1), "", machine=dict(machines).get(i + 1, "")) for i in range(nodes)]  # fmt: skip
    return replace(layout, nodes=tuple(entries))


def free(**counts):
    """Free drives of nodes: n2=3 are three of node 2."""
    return {NodeId(int(node[1:])): [drive_ref(int(node[1:]), 50 + i).drive for i in range(count)] for node, count in counts.items()}  # fmt: skip


@pytest.mark.parametrize(
    ("nodes", "code", "drives", "sets", "lacking"),
    [
        (2, (1, 1), {"n2": 2}, 0, "1 more free drive on machines other than node 2"),
        (3, (1, 1), {"n2": 2, "n3": 2}, 2, "2 more free drives:"),
        (3, (1, 1), {"n2": 3, "n3": 2}, 2, "1 more free drive on machines other than node 2:"),
        (3, (2, 1), {"n2": 3, "n3": 3}, 0, "1 more free drive on machines other than node 2, node 3"),
        (4, (4, 2), {"n2": 2, "n3": 2, "n4": 1}, 0, "1 more free drive on machines other than node 2, node 3: of its 6"),
        (4, (4, 2), {"n2": 2, "n3": 2, "n4": 9}, 1, "4 more free drives on machines other than node 4:"),
        (2, (3, 0), {"n2": 3}, 1, "the next set needs 3 more free drives"),
    ],
)  # fmt: skip
def test_what_free_drives_make_and_what_the_next_set_lacks(nodes, code, drives, sets, lacking):
    layout = grown_from_one(nodes, *code)
    growth = plan_growth(layout, free(**drives))
    assert growth.sets == sets
    assert growth.spare == sum(drives.values()) - sets * layout.n
    assert lacking in growth.lacking
    if sets:
        assert len(grow(layout, growth).sets) == 1 + sets


def test_a_store_on_one_machine_grows_on_it():
    layout = grown_from_one(2, 2, 1, {1: "a", 2: "a"}.items())
    assert plan_growth(layout, free(n2=3)).sets == 1
    assert len(grow(layout, plan_growth(layout, free(n2=3))).sets) == 2


@given(st.lists(st.integers(0, 7), min_size=2, max_size=6), st.integers(1, 4), st.integers(1, 4))
def test_no_more_sets_could_be_had_and_each_survives_a_machine(counts, k, m):
    k, m = max(k, m), min(k, m)
    layout = grown_from_one(len(counts) + 1, k, m)
    growth = plan_growth(layout, free(**{f"n{i}": count for i, count in enumerate(counts, 2)}))
    possible = [s for s in range(50) if sum(min(c, s * m) for c in counts) >= s * layout.n]
    assert growth.sets == possible[-1]
    if growth.sets:
        for erasure_set in grow(layout, growth).sets[1:]:
            nodes = [position.node for position in erasure_set.positions]
            assert max(map(nodes.count, nodes)) <= m


def test_pools_get_names_of_their_own():
    layout = grown_from_one(3, 1, 1)
    for number, expected in ((50, "pool-2"), (60, "pool-3")):
        drives = {NodeId(node): [drive_ref(node, number).drive] for node in (2, 3)}
        layout = grow(layout, plan_growth(layout, drives))
        assert layout.pools[-1].name == expected


def test_the_system_set_grows_when_it_survives_more_machines_then():
    alone = grown_from_one(5, 1, 1)
    assert find_system_size(alone) is None
    three = grow(alone, plan_growth(alone, free(n2=1, n3=1)))
    assert find_system_size(three) == 3
    assert {s.node for s in choose_system_drives(three, 3)} == {1, 2, 3}
    dead = drive_ref(3, 50).drive
    assert find_system_size(three, down=[dead]) is None
    five = grow(three, plan_growth(three, free(n4=1, n5=1)))
    assert find_system_size(five) == 5
    changing = begin_system_change(five, 5)
    settled = replace(five, system_set=-1, system=changing.system_next)
    assert find_system_size(settled) is None
    assert (
        find_system_size(make_layout(3, 2, 4, 2)) is None
    )  # all of the first set: it survives a node

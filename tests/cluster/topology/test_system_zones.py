"""The system set survives the loss of a zone if the data does, because every request needs it."""

import pytest
from msgspec.structs import replace

from cluster.topology.changes.system_set import choose_system_drives
from cluster.topology.system_size import find_system_size
from tests.cluster.topology.coded_stores import store


@pytest.mark.parametrize(
    ("zones", "code", "expected"),
    [
        ("aabc", (2, 1), "abc"),
        ("aaabc", (2, 1), "abc"),  # five machines would have their majority in one zone
        ("aab-", (2, 1), "-ab"),  # a machine without a zone is a zone of its own
        ("aaabbbccc", (4, 2), "aabbc"),
        ("aaaabc", (4, 2), "aaaab"),  # it stays, because three drives would not survive two
        ("aaabbb", (2, 2), "aaabb"),  # with two zones, no choice keeps a majority
    ],
)
def test_the_system_set_spreads_over_zones(zones, code, expected):
    layout = store(len(zones), 1, *code)
    nodes = (replace(one, zone=zones[one.node - 1].strip("-")) for one in layout.nodes)
    layout = replace(layout, nodes=tuple(nodes), system=layout.system[:5])
    if (size := find_system_size(layout)) is not None:
        layout = replace(layout, system=choose_system_drives(layout, size))
    assert "".join(sorted(zones[ref.node - 1] for ref in layout.system)) == expected
    assert find_system_size(layout) is None


def test_a_node_without_a_zone_is_in_the_zone_of_its_machine():
    layout = store(5, 1, 2, 1)
    sites = [("one", "a"), ("two", ""), ("three", "b"), ("two", "a"), ("four", "c")]
    nodes = tuple(
        replace(one, machine=machine, zone=zone)
        for one, (machine, zone) in zip(layout.nodes, sites, strict=True)
    )
    layout = replace(layout, nodes=nodes)
    assert find_system_size(layout) == 3
    assert {ref.node for ref in choose_system_drives(layout, 3)} == {1, 3, 5}

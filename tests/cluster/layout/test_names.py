"""Every node has a name that no other has, and an operator can find it by that name."""

import pytest
from hypothesis import given, strategies as st
from msgspec.structs import replace

from cluster.base.errors import ConfigError, NotFoundError
from cluster.base.ids import NodeId
from cluster.layout.document import Layout
from cluster.layout.members import NodeEntry
from cluster.layout.names import find_node, node_names

NODES = (
    NodeEntry(NodeId(1), "10.0.0.1:7000", name="alone"),
    NodeEntry(NodeId(2), "10.0.0.2:7000", name="twin", machine="rack"),
    NodeEntry(NodeId(3), "10.0.0.2:7100", name="twin", machine="rack"),
    NodeEntry(NodeId(6), "[fd00::6]:7000", name="localhost"),
    NodeEntry(NodeId(7), "[fd00::7]:7000", name="localhost"),
    NodeEntry(NodeId(8), ""),
)
LAYOUT = Layout(1, bytes(16), NODES, (), 0, 1, 0, "codec")  # type: ignore[arg-type]


def test_nodes_that_share_a_name_are_told_apart() -> None:
    names = node_names(NODES)
    assert [names[entry.node] for entry in NODES] == [
        "alone", "twin:7000", "twin:7100", "localhost#6",
        "localhost#7", "8",
    ]  # fmt: skip


@pytest.mark.parametrize(
    ("text", "nodes"),
    [
        ("alone", [1]), ("1", [1]), ("10.0.0.1:7000", [1]), ("10.0.0.1", [1]), ("fd00::7", [7]),
        ("twin:7000", [2]), ("3", [3]), ("rack", [2, 3]),
    ],
)  # fmt: skip
def test_a_node_is_found_by_any_of_its_names(text: str, nodes: list[int]) -> None:
    assert [entry.node for entry in find_node(LAYOUT, text)] == nodes


@pytest.mark.parametrize("text", ["twin", "10.0.0.2"])
def test_an_ambiguous_name_is_refused_with_the_choices(text: str) -> None:
    with pytest.raises(ConfigError, match="twin:7000, twin:7100"):
        find_node(LAYOUT, text)


@pytest.mark.parametrize("second_name", ["host-b", "host"])
def test_the_name_of_a_machine_means_all_its_nodes_even_if_one_has_that_name(
    second_name: str,
) -> None:
    first = NodeEntry(NodeId(1), "10.0.0.1:7000", name="host", machine="host")
    second = NodeEntry(NodeId(2), "10.0.0.1:7100", name=second_name, machine="host")
    assert node_names([first])[first.node] == "host"
    layout = replace(LAYOUT, nodes=(first, second))
    assert find_node(layout, "host") == [first, second]
    assert find_node(layout, "host:7000") == [first]


@pytest.mark.parametrize("machine", ["", "other"])
def test_the_name_of_a_machine_is_refused_if_a_node_outside_it_has_that_name(machine: str) -> None:
    outside = NodeEntry(NodeId(1), "10.0.0.1:7000", name="host", machine=machine)
    inside = NodeEntry(NodeId(2), "10.0.0.1:7100", name="host-b", machine="host")
    layout = replace(LAYOUT, nodes=(outside, inside))
    with pytest.raises(ConfigError, match="machine of host-b, and also the name of host:7000"):
        find_node(layout, "host")
    assert find_node(layout, "host:7000") == [outside]
    assert find_node(layout, "host-b") == [inside]


@pytest.mark.parametrize("text", ["", "9", "alon"])
def test_an_unknown_name_is_refused(text: str) -> None:
    with pytest.raises(NotFoundError, match="node list"):
        find_node(LAYOUT, text)


_ENTRIES = st.builds(
    NodeEntry,
    node=st.integers(1, 20),
    address=st.sampled_from(["", "x:1", "x:2", "y:1"]),
    machine=st.sampled_from(["", "m", "a"]),
    name=st.sampled_from(["", "a", "b"]),
)


@given(st.lists(_ENTRIES, max_size=8, unique_by=lambda entry: entry.node))
def test_each_name_leads_back_to_its_node(nodes: list[NodeEntry]) -> None:
    names, layout = node_names(nodes), replace(LAYOUT, nodes=tuple(nodes))
    for entry in nodes:
        assert find_node(layout, names[entry.node])[0] == entry

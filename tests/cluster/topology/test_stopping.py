"""Which nodes can stop, by the number of drives that are left."""

import pytest

from cluster.topology.stopping import describe_shortfall, drives_on
from tests.support.topology.layouts import make_layout


@pytest.mark.parametrize(
    ("shape", "stopping", "down", "full", "message"),
    [
        ((3, 2, 4, 2), [1], [], [], ""),
        ((3, 2, 4, 2), [1], [2], [], "the store would have too few drives for reads and writes"),
        ((3, 2, 4, 2), [1], [1, 2], [], ""),
        ((3, 2, 4, 2), [1], [], [2], "too few of the other drives have free space for writes"),
        ((3, 2, 4, 2), [1], [], [2, 3], ""),
        ((2, 3, 3, 3), [1], [], [], "the store would have too few drives for writes"),
        ((6, 1, 4, 2), [1], [2], [], ""),
        ((6, 1, 4, 2), [1, 3], [2], [], "the store would have too few drives for reads and writes"),
    ],
)
def test_the_impact_of_stopping_nodes_is_reported(shape, stopping, down, full, message):
    layout = make_layout(*shape)
    drives = (drives_on(layout, nodes) for nodes in (stopping, down, full))
    assert describe_shortfall(layout, *drives) == message


def test_free_space_elsewhere_does_not_help_the_keys_of_a_full_partition():
    layout = make_layout(6, 1, 2, 1, partitions=2)
    message = describe_shortfall(layout, drives_on(layout, [1]), full=drives_on(layout, [2]))
    assert message == "too few of the other drives have free space for writes"
    assert not describe_shortfall(layout, drives_on(layout, [4]), full=drives_on(layout, [2]))


@pytest.mark.parametrize(("partitions", "name"), [(1, "the store"), (2, "a part of the store")])
def test_a_shortfall_names_no_partition(partitions, name):
    layout = make_layout(6, 1, 2, 1, partitions=partitions)
    message = describe_shortfall(layout, drives_on(layout, [1, 2]))
    assert message == f"{name} would have too few drives for reads and writes"

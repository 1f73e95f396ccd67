"""The first nodes of a cluster, and the layout that is made of them."""

import pytest
from msgspec.structs import replace

from cluster.base.errors import ConfigError
from cluster.node.join.bootstrap import ClusterBootstrap
from cluster.node.join.server import BootstrapNode, JoinPendingError
from cluster.node.join.tokens import TokenError
from cluster.topology.tolerance import tolerates
from tests.cluster.node.join.bootstrap import CLUSTER, bootstrap, drives, entry, joining


def test_three_nodes_of_two_drives_survive_the_loss_of_one():
    formed = bootstrap()
    formed.add(joining(2))
    formed.add(joining(3))
    layout = formed.layout()
    assert (layout.epoch, layout.k, layout.m) == (1, 4, 2)
    assert [node.node for node in layout.nodes] == [1, 2, 3]
    assert tolerates(layout).write_nodes == 1


def test_a_repeated_join_request_updates_the_same_node():
    formed = bootstrap()
    formed.add(joining(2, count=4))
    formed.add(joining(2, count=2, uses=1))
    assert formed.present == 2
    formed.add(joining(3))
    assert len(formed.layout().partitions[0].positions) == 6


def test_a_token_for_one_node_admits_only_one():
    formed = bootstrap()
    formed.add(joining(2, uses=1))
    with pytest.raises(TokenError, match="used up"):
        formed.add(joining(3, uses=1))


def test_a_surplus_node_waits_until_the_cluster_has_formed():
    formed = bootstrap(wanted=2)
    formed.add(joining(2))
    with pytest.raises(JoinPendingError):
        formed.add(joining(3))


def test_a_code_that_survives_no_node_loss_is_refused_with_alternatives():
    formed = bootstrap(wanted=2, code="4+2", own=3)
    formed.add(joining(2, count=3))
    with pytest.raises(ConfigError, match=r"take 3\+3"):
        formed.layout()


def test_the_default_code_survives_the_loss_of_a_node():
    formed = bootstrap(wanted=2, own=3)
    formed.add(joining(2, count=3))
    layout = formed.layout()
    assert (layout.k, layout.m) == (3, 3)


def test_nodes_of_one_machine_count_as_one_but_may_form_a_cluster():
    def on(*machines):
        nodes = bootstrap(code="4+2")
        for number, machine in enumerate(machines, 2):
            there = joining(number)
            nodes.add(replace(there, entry=replace(there.entry, machine=machine)))
        return nodes

    with pytest.raises(ConfigError, match="the loss of machine a"):
        on("a", "a").layout()
    alone = BootstrapNode(replace(entry(1), machine="a"), drives(1, 2))
    nodes = ClusterBootstrap(CLUSTER, alone, 2, "3+1")
    there = joining(2)
    nodes.add(replace(there, entry=replace(there.entry, machine="a")))
    assert tolerates(nodes.layout()).write_nodes == 0

"""Real nodes with the same secret and the same seeds form one cluster, without --bootstrap or a token."""

import itertools
import json
import secrets
import shutil

import pytest

from cli import exits
from tests.support.e2e.client import ask
from tests.support.e2e.identical_nodes import identical_nodes, share, wait_for_one_cluster
from tests.support.e2e.node import NO_RESERVE, NodeProcess
from tests.support.waiting import block_until

pytestmark = pytest.mark.e2e


@pytest.fixture
def nodes(tmp_path):
    with identical_nodes(tmp_path, 4) as made:
        yield made


def erase(node: NodeProcess) -> None:
    for directory in node.state, node.drive(1), node.drive(2):
        shutil.rmtree(directory)


@pytest.mark.long
def test_a_first_seed_that_has_lost_its_volumes_never_forms_a_second_cluster(nodes):
    first, second, third, _ = nodes
    for node in first, second, third:
        node.start(wait=False)
    cluster, body = wait_for_one_cluster(first, second, third), secrets.token_bytes(100_000)
    assert ask(first, "PUT", "/bucket")[0] == ask(second, "PUT", "/bucket/key", body)[0] == 200
    second.wait_for_shards("/bucket/key")
    for node in first, second, third:
        node.kill()
    erase(first)
    first.settings["STORECTL_NODE_REPLACE_VOLUMES"] = "mounted"
    first.start(wait=False)
    first.wait_logged("a new cluster needs all seeds")
    second.start(wait=False)
    third.start(wait=False)
    assert wait_for_one_cluster(first, second, third) == cluster
    assert ask(first, "GET", "/bucket/key") == (200, body)
    assert "BootstrapWaits" not in first.log.read_text()


@pytest.mark.long
@pytest.mark.parametrize("keeps_state", [False, True])
def test_a_node_that_is_its_own_only_seed_finds_its_peers_again(nodes, tmp_path, keeps_state):
    first, second, third, _ = nodes
    first.settings["XDG_STATE_HOME"] = str(tmp_path / "home")
    for node in first, second, third:
        node.start(wait=False)
    cluster = wait_for_one_cluster(first, second, third)
    first.stop()
    first.arguments = first.arguments[:3]
    first.start()
    block_until(lambda: list(tmp_path.glob("home/storectl/*/peers")))
    first.wait_caught_up()
    first.kill()
    for directory in first.drive(1), first.drive(2), *[first.state] * (not keeps_state):
        shutil.rmtree(directory)
    first.settings["STORECTL_NODE_REPLACE_VOLUMES"] = "mounted"
    first.start(wait=False)
    assert wait_for_one_cluster(first, second, third) == cluster


@pytest.mark.long
@pytest.mark.parametrize("order", list(itertools.permutations(range(3))), ids=str)
def test_the_seeds_may_start_in_any_order_and_a_further_node_waits_for_them(nodes, order):
    for number in 3, *order[:2]:
        nodes[number].start(wait=False)
        nodes[number].wait_logged("a new cluster needs all seeds")
    nodes[order[2]].start(wait=False)
    wait_for_one_cluster(*nodes)
    (first_set,) = json.loads(nodes[0].storectl("layout", "show", "--json").stdout)["sets"]
    assert {one["node_name"] for one in first_set["positions"]} == {"node0", "node1", "node2"}


@pytest.mark.long
def test_a_removed_node_stays_out_and_its_return_with_new_volumes_is_reported(nodes):
    *seeds, extra = nodes
    for node in nodes:
        node.start(wait=False)
    wait_for_one_cluster(*nodes)
    extra.kill()
    assert seeds[0].storectl("node", "remove", "node3", "--yes").returncode == 0
    extra.start(wait=False)
    extra.wait_logged("this node was removed")
    extra.kill()
    erase(extra)
    extra.start(wait=False)
    wait_for_one_cluster(*nodes)
    block_until(
        lambda: sum(seed.log.read_text().count("NodeAdmitted node=node3") for seed in seeds) == 2
    )


def test_a_wrong_secret_and_a_weak_one_are_named(nodes):
    first, second, third, _ = nodes
    second.settings, third.settings = share(secrets.token_hex(32)), share("password")
    for node in first, second, third:
        node.start(wait=False)
    first.wait_logged("it has another cluster secret")
    second.wait_logged("it has another cluster secret")
    third.wait_logged("the cluster secret is too weak")


@pytest.mark.long
def test_an_empty_node_that_is_its_only_seed_forms_a_store_only_when_it_is_told_to(nodes):
    node = nodes[0]
    name, peer_port, own_seed, *_ = node.arguments
    node.arguments = (name, peer_port, own_seed)
    node.start(wait=False)
    assert node.wait_stopped() == exits.CONFIG
    assert "start it once with --bootstrap 1" in node.log.read_text()
    with_secret, node.settings = node.settings, NO_RESERVE
    node.arguments = (name, peer_port, "--bootstrap=1")
    node.start()
    assert ask(node, "PUT", "/bucket")[0] == 200
    node.stop()
    node.settings, node.arguments = with_secret, (name, peer_port, own_seed)
    node.start()
    assert ask(node, "HEAD", "/bucket")[0] == 200


def test_the_only_pod_of_the_helm_chart_forms_a_store(nodes):
    node = nodes[0]
    node.arguments = node.arguments[:3]
    node.settings = {**node.settings, "KUBERNETES_SERVICE_HOST": "127.0.0.1"}
    node.start()
    assert ask(node, "PUT", "/bucket")[0] == 200


def test_an_empty_node_with_a_peer_port_and_no_seeds_forms_no_store(nodes):
    node = nodes[0]
    node.arguments, node.settings = node.arguments[:2], NO_RESERVE
    node.start(wait=False)
    assert node.wait_stopped() == exits.CONFIG
    assert "start it once without the peer port" in node.log.read_text()
    node.arguments = ()
    node.start()
    assert ask(node, "PUT", "/bucket")[0] == 200

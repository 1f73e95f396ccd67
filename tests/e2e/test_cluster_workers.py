"""Nodes with several workers form a cluster, and those that have one get more."""

import contextlib
import json
import os
import signal
from pathlib import Path

import pytest

from tests.e2e.cluster import ClusterOfProcesses, free_port, running_cluster
from tests.e2e.node import running_node
from tests.e2e.test_growing import id_of, said, wait_for
from tests.e2e.test_workers import TWO, check, fill, is_whole, until, workers_of

pytestmark = pytest.mark.e2e


def sets_of(node):
    return json.loads(node.storectl("cluster", "status", "--json").stdout)["sets"]


def is_filled(node, bucket):
    """Whether the node took all objects; a client tries again while a change of the cluster is under way."""
    with contextlib.suppress(AssertionError, OSError):
        fill(node, bucket)
        return True
    return False


def test_nodes_of_two_workers_form_a_cluster_and_survive_the_loss_of_one(tmp_path):
    with running_cluster(tmp_path, workers=2) as cluster:
        first, second, third = cluster.nodes
        layout = json.loads(first.storectl("layout", "show", "--json").stdout)
        drives = json.loads(first.storectl("drive", "list", "--json").stdout)
        assert len(layout["sets"]) == 2
        for number in range(2):  # a disk has no two drives of a set
            assert (
                len(
                    {Path(d["path"].removesuffix("/worker1")) for d in drives if d["set"] == number}
                )
                == 6
            )
        fill(first, "some")
        check(second, "some")
        second.kill()
        until(lambda: is_whole(third, "some"))
        until(lambda: is_filled(third, "more"))
        second.start()
        until(lambda: is_whole(second, "more"))
        victim = workers_of(first)[1]
        os.kill(victim, signal.SIGKILL)
        until(lambda: victim not in workers_of(first) and is_whole(first, "some"))

        # Until the second node has its shards of what it missed, the third must not go.
        wait_for(lambda: first.status()["heal_debt"] == 0)
        dead = str(id_of(third))  # its machine has the same name
        assert third.stop() == 0
        fourth = cluster.join(tmp_path / "fourth", 2, cluster.token())
        cluster.wait_ready(3)
        retire = ("node", "retire", dead, "--yes", "--no-wait")
        until(lambda: fourth.storectl(*retire).returncode == 0)  # as soon as the free drives answer
        assert [one["is_empty"] for one in said(fourth, *retire[:-1])] == [True] * 2
        assert len(said(fourth, "node", "remove", dead, "--yes")) == 2
        assert len(said(first, "node", "list")) == 6
        assert second.stop() == 0
        until(lambda: is_whole(fourth, "some") and is_whole(first, "more"))
        assert [node.stop() for node in (first, fourth)] == [0, 0]


def test_the_nodes_of_a_cluster_get_further_workers(tmp_path):
    with running_cluster(tmp_path, nodes=2, drives=1, erasure="1+1") as cluster:
        fill(cluster.nodes[0], "old")
        for node in cluster.nodes:
            assert node.stop() == 0
            port = free_port(2)
            node.arguments = (f"--peer-listen=127.0.0.1:{port}", "--workers=2")
            node.start()
        until(lambda: len(sets_of(cluster.nodes[1])) == 2)
        until(lambda: is_filled(cluster.nodes[0], "new"))
        for node in cluster.nodes:
            until(lambda node=node: is_whole(node, "old") and is_whole(node, "new"))


def test_a_node_of_several_workers_says_what_it_takes_to_become_a_cluster(tmp_path):
    with running_node(tmp_path / "first", drives=2, arguments=TWO) as first:
        refused = first.storectl("node", "token")
        assert refused.returncode != 0
        assert "--peer-listen" in refused.stderr
        assert first.stop() == 0
        cluster = ClusterOfProcesses([first], [free_port(2)])
        first.arguments = (f"--peer-listen=127.0.0.1:{cluster.peer_ports[0]}",)
        first.start()
        second = cluster.join(tmp_path / "second", 2, cluster.token())
        try:
            second.wait_logged("few_workers")
            second.wait_logged("start it with --workers 2")
        finally:
            second.kill()

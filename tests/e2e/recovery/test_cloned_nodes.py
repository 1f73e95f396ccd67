"""A copy of a node is refused, and the cluster is not affected."""

import contextlib
import shutil
from collections.abc import Iterator
from pathlib import Path
from random import Random

import pytest

from cli.client import send_request
from cluster.admin.api.status import GetClusterStatus
from cluster.standing.witnesses import Witnesses
from tests.support.e2e.client import Client
from tests.support.e2e.cluster import (
    ClusterOfProcesses,
    Place,
    free_port,
    running_cluster,
)
from tests.support.e2e.commands import json_output
from tests.support.e2e.node import NodeProcess
from tests.support.e2e.runbook_store import fill, refused, verify
from tests.support.waiting import block_until

pytestmark = [pytest.mark.e2e, pytest.mark.slow]


@pytest.mark.long
def test_a_copy_of_a_running_node_is_refused_and_both_say_so(tmp_path):
    with running_cluster(tmp_path, drives=1, erasure="2+1") as cluster:
        fill(cluster)
        first, original, _ = cluster.nodes
        keys = original.access_key, original.secret_key
        copy = Place().node(tmp_path / "copy", 1, keys, free_port())
        assert original.stop() == 0
        for name in ("drive1", "state"):
            shutil.copytree(original.root / name, copy.root / name, dirs_exist_ok=True)
        original.start()
        cluster.wait_connected()
        nodes = [(row["node"], row["address"]) for row in json_output(first, "node", "list")]

        try:
            assert f"127.0.0.1:{cluster.peer_ports[1]}, so these drives are copies" in " ".join(
                refused(copy).split()
            )
        finally:
            if copy.process is not None:
                copy.kill()

        original.wait_logged("CopyRefused")
        assert [
            (row["node"], row["address"]) for row in json_output(first, "node", "list")
        ] == nodes
        verify(cluster.client(1))


def read_seen(node: NodeProcess) -> set[int]:
    """Returns the incarnations of its peers' drives that a node has stored."""
    stored = Witnesses(node.state, print, Random()).peers
    return {incarnation for drives in stored.values() for incarnation, _ in drives.values()}


@contextlib.contextmanager
def outdated_copy(cluster: ClusterOfProcesses, root: Path) -> Iterator[NodeProcess]:
    """Copies the second node, restarts it, and kills it once its peers have seen that. The copy is not started."""
    first, original, third = cluster.nodes
    fill(cluster)
    block_until(lambda: len(read_seen(first)) == len(read_seen(third)) == 4)
    copy = Place().node(root, 2, (original.access_key, original.secret_key), free_port())
    assert original.stop() == 0
    for name in ("drive1", "drive2", "state"):
        shutil.copytree(original.root / name, copy.root / name, dirs_exist_ok=True)
    before = read_seen(first) | read_seen(third)
    original.start()
    block_until(lambda: len(read_seen(first) - before) == len(read_seen(third) - before) == 2)
    original.kill()
    try:
        yield copy
    finally:
        if copy.process is not None:
            copy.kill()


def list_states(node: NodeProcess) -> list[str]:
    return [row.state for row in send_request(node.state, GetClusterStatus()).drives]


@pytest.mark.long
def test_an_old_copy_is_refused_while_the_original_is_down(tmp_path):
    with running_cluster(tmp_path) as cluster, outdated_copy(cluster, tmp_path / "copy") as copy:
        first, original, third = cluster.nodes
        third.kill()
        first.kill()
        first.start(wait=False)  # it has only its state directory to judge by
        first.wait_logged("NodeWaits")

        words = " ".join(refused(copy).split())
        assert f"lack commits of the original at 127.0.0.1:{cluster.peer_ports[1]}" in words
        assert "--take-over-from" in words

        first.wait_logged("CopyRefused")
        for node in (original, third):
            node.start(wait=False)
        cluster.wait_connected()
        assert any("a copy of node" in line for line in first.status()["warnings"])
        assert list_states(first) == ["active"] * 6
        verify(cluster.client(1))


@pytest.mark.long
def test_a_copy_that_connects_to_the_cluster_later_serves_nothing(tmp_path):
    with running_cluster(tmp_path) as cluster, outdated_copy(cluster, tmp_path / "copy") as copy:
        first, original, third = cluster.nodes
        for node in (first, third):
            assert node.stop() == 0
        copy.arguments = (*copy.arguments, "--workers=2")
        copy.start(wait=False)
        copy.wait_logged("NodeWaits")
        for node in (first, third):
            node.start(wait=False)
        copy.wait_logged("this node is a copy")
        cluster.wait_ready(0, 2)

        with contextlib.closing(Client(copy.endpoint, copy.access_key, copy.secret_key)) as client:
            assert client.ask("DELETE", "/data/plain100")[0] == 503
        (warning,) = send_request(copy.state, GetClusterStatus()).warnings
        assert "cluster fork" in warning
        original.start()
        cluster.wait_connected()
        assert list_states(first) == ["active"] * 6
        verify(cluster.client(1))


@pytest.mark.long
def test_the_operator_lets_an_old_copy_replace_an_original_that_is_gone(tmp_path):
    with running_cluster(tmp_path) as cluster, outdated_copy(cluster, tmp_path / "copy") as copy:
        first, original, _ = cluster.nodes
        for _ in range(3):  # each start makes commits, so the numbers reach those of the original
            refused(copy)
        copy.arguments = (*copy.arguments, f"--take-over-from=127.0.0.1:{cluster.peer_ports[1]}")
        copy.start(wait=False)
        first.wait_logged("NodeTakenOver")
        block_until(lambda: copy.log.read_text().count("IndexRenewed") == 2)
        block_until(lambda: list_states(first) == ["active"] * 6)

        original.start(wait=False)
        original.wait_logged("the original is running at")
        verify(Client(copy.endpoint, copy.access_key, copy.secret_key))

"""A copy of a running node does not start, and the cluster is not affected."""

import shutil

import pytest

from tests.e2e.cluster import Place, free_port, running_cluster
from tests.e2e.test_runbook import ask, fill, refused, verify

pytestmark = [pytest.mark.e2e, pytest.mark.slow]


def test_a_copy_of_a_running_node_is_refused_and_both_say_so(tmp_path):
    with running_cluster(tmp_path) as cluster:
        fill(cluster)
        first, original, _ = cluster.nodes
        keys = original.access_key, original.secret_key
        copy = Place().node(tmp_path / "copy", 2, keys, free_port())
        assert original.stop() == 0
        for name in ("drive1", "drive2", "state"):
            shutil.copytree(original.root / name, copy.root / name, dirs_exist_ok=True)
        original.start()
        cluster.wait_connected()
        nodes = [(row["node"], row["address"]) for row in ask(first, "node", "list")]

        try:
            assert f"127.0.0.1:{cluster.peer_ports[1]}, so these drives are copies" in " ".join(
                refused(copy).split()
            )
        finally:
            if copy.process is not None:
                copy.kill()

        original.wait_logged("CopyRefused")
        assert [(row["node"], row["address"]) for row in ask(first, "node", "list")] == nodes
        verify(cluster.client(1))

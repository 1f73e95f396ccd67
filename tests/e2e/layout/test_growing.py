"""The commands for nodes, in a store of one node that others have joined."""

import contextlib
import os
import re

import pytest

from cli import exits
from cluster.layout.members import REMOVED
from cluster.state.config import Config
from tests.support.e2e.cluster import ClusterOfProcesses, free_port, is_ready
from tests.support.e2e.commands import id_of, json_output, refused
from tests.support.e2e.forking import ForkedProcess
from tests.support.e2e.node import running_node
from tests.support.e2e.retries import ask, body
from tests.support.waiting import block_until

pytestmark = [pytest.mark.e2e, pytest.mark.slow]


@contextlib.contextmanager
def cluster_with_unused_nodes(root, joining=2):
    """A store of one node with an object in it, which others have joined.

    Its layout does not change by itself, because a store without parity uses new drives only when it is told to.
    """
    port = free_port()
    arguments = (f"--peer-listen=127.0.0.1:{port}", "--erasure=1+0", "--bootstrap=1")
    with running_node(root / "node0", drives=1, arguments=arguments) as first:
        cluster = ClusterOfProcesses([first], [port])
        try:
            with contextlib.closing(cluster.client(0)) as client:
                assert ask(client, "PUT", "/old")[0] == 200
                assert ask(client, "PUT", "/old/key", body(300_000))[0] == 200
            token = cluster.token(0, "--uses", str(joining))
            for number in range(1, joining + 1):
                cluster.join(root / f"node{number}", 1, token)
            cluster.wait_connected()
            yield cluster
        finally:
            for node in cluster.nodes[1:]:
                if node.process is not None:
                    node.kill()


@pytest.mark.long
def test_node_commands_succeed_or_are_refused_with_advice(tmp_path):
    with cluster_with_unused_nodes(tmp_path) as cluster:
        first, second, third = cluster.nodes
        json_output(second, "node", "maintenance", "on")
        assert not is_ready(second)
        with contextlib.closing(cluster.client(1)) as client:
            assert ask(client, "GET", "/old/key") == (200, body(300_000))
        json_output(second, "node", "maintenance", "off")
        assert is_ready(second)
        assert refused(second, "node", "maintenance", "maybe")[0] == exits.USAGE

        own, other, guest = map(id_of, cluster.nodes)
        ids = [row["node"] for row in json_output(first, "node", "list")]
        for node in cluster.nodes:
            listed = json_output(node, "node", "list")
            assert [(row["node"], row["drives"]) for row in listed] == [(i, 1) for i in ids]
        history = json_output(third, "layout", "history")
        block_until(lambda: history[-1] in json_output(first, "layout", "history"))
        assert refused(first, "node", "remove", "7")[0] == exits.NOT_FOUND
        assert refused(first, "node", "remove", "x")[0] == exits.NOT_FOUND
        status, why = refused(first, "node", "remove", str(own))
        assert (status, "cannot remove itself" in why) == (exits.CONFIG, True)
        status, why = refused(second, "node", "remove", str(own))
        assert (status, "retire" in why) == (exits.CONFIG, True)

        host = Config().node_name
        names = {row["node"]: row["name"] for row in json_output(first, "node", "list")}
        assert [names[one] for one in (own, other, guest)] == [
            f"{host}:{port}" for port in cluster.peer_ports
        ]
        status, why = refused(second, "node", "remove", host)
        assert (status, names[guest] in why) == (exits.CONFIG, True)
        # the prompt is not confirmed
        assert refused(second, "node", "remove", names[guest])[0] == exits.USAGE
        json_output(second, "node", "remove", names[guest], "--yes")
        block_until(
            lambda: [row["node"] for row in json_output(first, "node", "list")] == [own, other]
        )
        block_until(lambda: third.status()["warnings"] == [REMOVED])
        assert not is_ready(third)
        third.kill()
        third.start()  # its drives may have a layout that still names it
        block_until(lambda: third.status()["warnings"] == [REMOVED])
        assert is_ready(first)

        second.kill()
        block_until(lambda: not json_output(first, "node", "list")[1]["is_up"])
        (away,) = (row for row in json_output(first, "node", "list") if not row["is_up"])
        assert away["node"] == other
        assert f"node {away['name']}" in away["reason"]
        table = first.storectl("cluster", "status").stdout
        assert re.search(rf"^{names[other]} +DOWN", table, re.MULTILINE)


@pytest.mark.long
def test_waiting_for_the_retirement_of_a_node_ends_when_it_is_cancelled(tmp_path):
    with cluster_with_unused_nodes(tmp_path, joining=1) as cluster:
        first, output = cluster.nodes[0], tmp_path / "output"
        json_output(first, "heal", "pause")
        retire = "node", "retire", str(id_of(first))
        command = *retire, "--yes", "--force", "--state", str(first.state)
        output.touch()
        waiting = ForkedProcess(command, os.environ, output, output)
        block_until(lambda: "data left" in output.read_text())
        json_output(first, *retire, "--stop")
        assert waiting.wait(60) == exits.FAILED
        assert "the retirement has been cancelled" in output.read_text()

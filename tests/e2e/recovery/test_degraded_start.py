"""After a start without a write quorum, a store serves nothing until its drives return or the operator allows reads."""

import contextlib
import json

import grpc
import pytest

from cli import exits
from tests.support.e2e.client import ask, client_of, connect_to
from tests.support.e2e.cluster import running_cluster
from tests.support.e2e.commands import json_output
from tests.support.e2e.node import running_node
from tests.support.grpc.client import GRPC_LISTENER, ObjectsClient, address_of, failing, new_token
from tests.support.waiting import block_until

pytestmark = [pytest.mark.e2e, pytest.mark.slow]
COMMAND = "storectl cluster serve-reads"
PUBLIC = {"Effect": "Allow", "Principal": "*", "Action": "s3:GetObject", "Resource": "arn:aws:s3:::data/*"}  # fmt: skip


def read_unsigned(node):
    with contextlib.closing(connect_to(node.endpoint, timeout=60)) as connection:
        connection.request("GET", "/data/key")
        answer = connection.getresponse()
        return answer.status, answer.read()


def fill(node):
    assert ask(node, "PUT", "/data")[0] == 200
    with client_of(node) as client:
        policy = json.dumps({"Version": "2012-10-17", "Statement": [PUBLIC]}).encode()
        assert client.ask("PUT", "/data", policy, "policy=")[0] == 204
    assert ask(node, "PUT", "/data/key", b"bytes")[0] == 200


@pytest.mark.parametrize("workers", [1, pytest.param(2, marks=pytest.mark.long)])
def test_half_a_mirror_serves_only_after_the_command(tmp_path, workers):
    arguments = "--erasure=1+1", f"--workers={workers}", *GRPC_LISTENER
    with running_node(tmp_path, drives=2, arguments=arguments) as node:
        fill(node)
        token = new_token(node).token
        missing = json_output(node, "drive", "list")[1]["drive"][:8]
        assert node.stop() == exits.OK
        node.drive(2).rename(tmp_path / "away")
        node.start()

        for _ in range(2 * workers):
            for status, body in ask(node, "GET", "/data/key"), read_unsigned(node):
                assert status == 503
                assert f"drives ({missing}), or for `{COMMAND}`" in body.decode()
        with grpc.insecure_channel(address_of(node)) as channel, failing("UNAVAILABLE", COMMAND):
            ObjectsClient(channel, token).read("data", "key")
        node.wait_logged(COMMAND)
        for command in ("cluster", "status"), ("doctor",):
            text = " ".join(node.storectl(*command).stdout.split())
            assert f"Bring back drive {missing}" in text
            assert COMMAND in text

        assert len(json_output(node, "cluster", "serve-reads")["serving"]) == 1
        assert ask(node, "GET", "/data/key") == read_unsigned(node) == (200, b"bytes")
        assert ask(node, "PUT", "/data/key")[0] == 503

        assert node.stop() == exits.OK
        node.start()
        assert ask(node, "GET", "/data/key")[0] == 503
        (tmp_path / "away").rename(node.drive(2))
        assert node.storectl("drive", "readmit", "--all").returncode == exits.OK
        block_until(lambda: ask(node, "PUT", "/data/key")[0] == 200, describe=node.log.read_text)


@pytest.mark.long
def test_one_command_reaches_the_nodes_that_are_up_and_no_later_start(tmp_path):
    with running_cluster(tmp_path, nodes=4, drives=1, erasure="2+2") as cluster:
        first, second, *others = cluster.nodes
        fill(first)
        for node in cluster.nodes:
            node.wait_caught_up()
        for node in *others, second:
            node.kill()
        second.start()
        second.wait_logged(COMMAND)
        block_until(lambda: ask(first, "GET", "/data/key") == (200, b"bytes"))  # it has served
        first.kill()
        first.start()
        first.wait_logged(COMMAND)
        assert read_unsigned(first)[0] == read_unsigned(second)[0] == 503

        nodes = json_output(first, "cluster", "serve-reads")
        assert (len(nodes["serving"]), len(nodes["unreachable"])) == (2, 2)
        assert read_unsigned(first) == read_unsigned(second) == (200, b"bytes")

        second.kill()
        assert first.storectl("cluster", "serve-reads").returncode == exits.OK
        second.start()
        second.wait_logged(COMMAND)
        assert read_unsigned(second)[0] == 503

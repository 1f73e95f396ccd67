"""A store that began as one directory becomes a cluster, and a cluster shrinks to one node that runs on its own."""

import json
import os
from contextlib import ExitStack, closing

import pytest

from cli import exits
from tests.support.e2e.client import Client
from tests.support.e2e.forking import run_forked
from tests.support.e2e.short_start import running_in

pytestmark = pytest.mark.e2e
ROOT = {
    "STORECTL_ROOT_ACCESS_KEY": "first-member",
    "STORECTL_ROOT_SECRET_KEY": "a-secret-for-this-test",
}
ALONE = ROOT | {"STORECTL_NODE_LISTEN": "127.0.0.1:0", "STORECTL_ADMIN_LISTEN": "127.0.0.1:0"}
WITH_PEERS = ALONE | {"STORECTL_NODE_PEER_LISTEN": "127.0.0.1:0"}
CONTENT = bytes(range(256)) * 4096


def start(tmp_path, name, environment, *options, command=("node", "start")):
    directory = tmp_path / name / "store"
    directory.parent.mkdir(exist_ok=True)
    named = environment | {"STORECTL_NODE_NAME": name}
    return running_in(directory, (*command, str(directory), *options), named)


def ask(node, *request):
    with closing(Client(node.endpoint, *ROOT.values())) as client:
        return client.ask(*request)


def succeed(node, *arguments):
    done = node.storectl(*arguments)
    assert done.returncode == exits.OK, done.stderr
    return done.stdout


def read_peer_address(node):
    (entry,) = json.loads(succeed(node, "node", "list", "--json"))
    return entry["address"]


@pytest.mark.long
@pytest.mark.parametrize("command", [("node", "start"), ("server",)])
def test_one_directory_becomes_a_cluster_and_a_later_member_remains_as_the_only_node(
    tmp_path, command
):
    with start(tmp_path, "first", ALONE, command=command) as first:
        assert (
            ask(first, "PUT", "/bucket")[0] == ask(first, "PUT", "/bucket/key", CONTENT)[0] == 200
        )
        refusal = " ".join(first.storectl("node", "token").stderr.split())
        assert "Restart it with --peer-listen HOST:4000" in refusal
        assert "STORECTL_NODE_PEER_LISTEN" in refusal  # `server` has no such option

    token = tmp_path / "token"
    with ExitStack() as stack:
        first = stack.enter_context(start(tmp_path, "first", WITH_PEERS, command=command))
        token.write_text(succeed(first, "node", "token"))
        join = "--seed", read_peer_address(first), "--token-file", str(token)
        with start(tmp_path, "second", WITH_PEERS, *join) as second:
            assert ask(second, "GET", "/bucket/key")[-1] == CONTENT
        refused = run_forked(("node", "start", str(second.directory)), os.environ | ALONE)
        assert refused.returncode == exits.CONFIG
        assert "STORECTL_NODE_PEER_LISTEN" in refused.stderr
        with start(tmp_path, "second", WITH_PEERS) as second:
            succeed(second, "node", "retire", "first", "--yes")
            stack.close()
            succeed(second, "node", "remove", "first", "--yes")

    with start(tmp_path, "second", ALONE) as second:
        assert ask(second, "GET", "/bucket/key")[-1] == CONTENT
        assert ask(second, "PUT", "/bucket/other", CONTENT)[0] == 200

"""What an operator sees of a cluster with gateways: the audit log, the feed, usage, and the commands for them."""

import json
from contextlib import closing

import pytest

from cli.client import send_request
from cluster.admin.api.feed import GetActivity, GetFeed
from tests.cli.test_audit_log import wait_until
from tests.e2e.cluster import Place, running_cluster
from tests.e2e.node import NO_RESERVE

pytestmark = pytest.mark.e2e


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    root = tmp_path_factory.mktemp("observed")

    def place_of(number):
        settings = {
            "STORECTL_AUDIT_FILE": str(root / f"audit{number}"),
            "STORECTL_NODE_NAME": f"node{number}",
            "STORECTL_ADMIN_LISTEN": "127.0.0.1:0",
        }
        return Place(settings=NO_RESERVE | settings)

    with running_cluster(root, workers=2, place_of=place_of) as running:
        assert ask(running, 0, "PUT", "/seen") == 200
        yield running


def ask(cluster, number, method, path, body=b"", query=""):
    """Sends a request on a new connection, so that both processes of a node get some."""
    with closing(cluster.client(number)) as client:
        return client.ask(method, path, body, query)[0]


def audited(node, **wanted):
    """Waits for records with these fields in the node's audit file, and returns them."""

    def find():
        with open(node.settings["STORECTL_AUDIT_FILE"], "rb") as file:  # noqa: PTH123
            records = [json.loads(line) for line in file if line.endswith(b"\n")]
        return [record for record in records if wanted.items() <= record.items()]

    wait_until(find)
    return find()


def test_every_request_is_audited_and_any_node_shows_it_once(cluster):
    state, seen = cluster.nodes[0].state, []
    cursor = send_request(state, GetFeed(limit=0)).cursor
    send_request(state, GetActivity())
    keys = [f"all/{number}" for number in range(12)]
    for number, key in enumerate(keys):
        assert ask(cluster, number % 3, "PUT", f"/seen/{key}", b"12345") == 200

    def poll():
        nonlocal cursor
        page = send_request(state, GetFeed(cursor=cursor, prefix="all/"))
        cursor = page.cursor
        seen.extend((record.key, record.node_name) for record in page.records)
        return len(seen) >= len(keys) and not page.records

    wait_until(poll)
    assert sorted(seen) == sorted((key, f"node{n % 3}") for n, key in enumerate(keys))
    activity = send_request(state, GetActivity())
    assert [(one.name, one.remote) for one in activity.clients] == [("root of root", "127.0.0.1")]
    assert [one.name for one in activity.buckets] == ["seen"]
    for number, key in enumerate(keys):
        node = cluster.nodes[number % 3]
        (record,) = audited(node, key=key, operation="PutObject")
        assert (record["status"], record["received_bytes"]) == (200, 5)
        assert (record["access_key"], record["node_name"]) == (node.access_key, f"node{number % 3}")
    (read,) = audited(cluster.nodes[0], action="admin:GetFeed")[:1]
    assert read["caller"].startswith("local:uid=")

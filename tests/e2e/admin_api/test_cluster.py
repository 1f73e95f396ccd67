"""A cluster is repaired through any of its nodes, and shows its health when it has lost its quorum."""

import json
import re
from functools import partial

import pytest

from cli import exits
from ext.identity.attempts import ADDRESS_BURST
from tests.support.e2e.callers import (
    CONSOLE,
    as_root,
    change,
    connect,
    run_storectl,
    signed_in,
    with_token,
)
from tests.support.e2e.cluster import Place, running_cluster
from tests.support.e2e.commands import json_output
from tests.support.e2e.node import NO_RESERVE, lose_directory
from tests.support.waiting import block_until

pytestmark = pytest.mark.e2e
PLACE = Place(settings=NO_RESERVE | {"STORECTL_ADMIN_LISTEN": "127.0.0.1:0"})


@pytest.mark.long
def test_an_operator_needs_nothing_but_one_endpoint(tmp_path):
    with running_cluster(tmp_path, place_of=lambda _: PLACE) as cluster:
        first, second, third = cluster.nodes
        made = partial(change, as_root(second), "/token/create", label="x")
        token, narrow = (made(actions=[one])["token"] for one in ("admin:*", "admin:AddUser"))
        remote = partial(run_storectl, tmp_path, STORECTL_TOKEN=token)
        replace_a_drive(partial(remote, f"--endpoint={second.admin_url}"), cluster)

        second.kill()
        third.kill()
        first.kill()
        first.start()  # it has never seen the tokens
        form = {"user": "ann", "password": "it cannot be checked now"}
        for _ in range(ADDRESS_BURST + 1):  # which must not lock out the root user below
            assert connect(first).post("/session", json=form, headers=CONSOLE).status_code == 503
        for client in (with_token(first, token), as_root(first), signed_in(first)):
            assert client.get("/cluster/status").json()["has_quorum"] is False
            assert client.get(f"{first.admin_url}/metrics").status_code == 200
            caller = client.get("/caller").json()
            assert caller["has_quorum"] is False
            assert "admin:ListDrives" in caller["actions"]
            assert "admin:AddUser" not in caller["actions"]
            assert client.post("/drive/readmit").status_code == 503
        assert with_token(first, narrow).get("/cluster/status").status_code in {403, 503}
        assert with_token(first, token[:-2]).get("/cluster/status").status_code == 401
        status = remote(f"--endpoint={first.admin_url}", "cluster", "status")
        assert (status.returncode, "DOWN" in status.stdout) == (exits.UNAVAILABLE, True)
        assert not re.search(r"node [0-9]{5}", status.stdout)
        assert "--state DIR" in remote(f"--endpoint={first.admin_url}", "cluster", "recover").stderr

        second.start()
        block_until(lambda: with_token(first, token).get("/users").status_code == 200)


def replace_a_drive(remote, cluster):
    """Notices a dead drive of the third node, and replaces it."""
    third, client = cluster.nodes[2], cluster.client(0)
    client.ask("PUT", "/bucket")
    lose_directory(third.drive(1))

    def find_dead():
        client.ask("PUT", "/bucket/key", bytes(100_000))
        rows = json.loads(remote("drive", "list", "--json").stdout)
        return [row for row in rows if row["state"] != "active"]

    # A node is ready with a quorum, so at first it may also list the drives of a peer that it has yet to reach.
    block_until(lambda: [row["path"] for row in find_dead()] == [str(third.drive(1))])
    (dead,) = find_dead()
    client.close()
    assert dead["machine"] == f"node {dead['node_name']}"
    third.drive(3).mkdir()
    replaced = remote("drive", "replace", dead["drive"], str(third.drive(3)), "--yes")
    assert "the new drive has all its data" in replaced.stdout, replaced.stderr
    # The dead drive is listed as unused until its node has reported that it has removed it.
    block_until(lambda: not json_output(cluster.nodes[0], "layout", "show")["unused_drives"])
    assert "the repair queues are empty" in remote("heal", "status", "--wait").stdout
    refused = remote("node", "retire", str(dead["node"]), "--yes")
    assert refused.returncode == exits.CONFIG
    assert not re.search(r"node [0-9]{5}", refused.stderr + remote("layout", "show").stdout)

"""Real nodes whose clocks are wrong by more than a year, and then corrected."""

import json
import time
from contextlib import closing

import pytest

from cli import exits
from cli.chaos.faults import shift_clock
from cluster.state.directory import CLOCK_JUMP_FILE
from tests.support.e2e.client import Client
from tests.support.e2e.cluster import Place, running_cluster
from tests.support.e2e.node import running_node
from tests.support.e2e.wrong_clock import Clock
from tests.support.waiting import block_until

pytestmark = [pytest.mark.e2e, pytest.mark.slow]
DAY_MS = 86_400_000


def status_of(node):
    return json.loads(node.storectl("cluster", "status", "--json").stdout)


def clock_warnings(node):
    return [line for line in status_of(node)["warnings"] if line.startswith("the clock of")]


def put_locked(node):
    """Stores a version that is retained for five minutes, and returns its id."""
    with closing(Client(node.endpoint, node.access_key, node.secret_key)) as client:
        locking = {"x-amz-bucket-object-lock-enabled": "true"}
        assert client.ask("PUT", "/bucket", headers=locking)[0] == 200
        until = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(time.time() + 300))
        lock = {
            "x-amz-object-lock-mode": "COMPLIANCE",
            "x-amz-object-lock-retain-until-date": until,
        }
        return client.ask("PUT", "/bucket/key", headers=lock)[1]["x-amz-version-id"]


def delete_locked(node, version):
    """Returns the status of the deletion, and whether its answer names the way out."""
    with closing(Client(node.endpoint, node.access_key, node.secret_key)) as client:
        status, _, body = client.ask("DELETE", "/bucket/key", query=f"versionId={version}")
        return status, b"storectl node accept-clock" in body


@pytest.mark.long
def test_a_boot_with_a_clock_that_is_ahead_ends_no_retention(tmp_path):
    clock = Clock(tmp_path / "clock", 0)
    with running_node(tmp_path, arguments=("--workers=1",), wrapper=clock.wrapper) as node:
        version = put_locked(node)
        node.stop()
        clock.set(600_000)
        node.start()
        assert delete_locked(node, version) == (403, True)
        assert not clock_warnings(node)
        assert node.storectl("node", "accept-clock").returncode == 0
        assert delete_locked(node, version) == (204, False)


@pytest.mark.long
def test_a_cluster_that_was_formed_in_the_future_survives_the_correction(tmp_path):
    clock = Clock(tmp_path / "clock", 400 * DAY_MS)
    with running_cluster(tmp_path, place_of=lambda _: Place(wrapper=clock.wrapper)) as cluster:
        first, second, third = cluster.nodes
        name = next(row["name"] for row in status_of(third)["nodes"] if row["is_asked"])
        clock.set(0)
        for node in cluster.nodes:
            node.wait_logged("CertificateRenewed")
        with closing(cluster.client(0)) as client:
            assert client.ask("PUT", "/bucket")[0] == 200
            assert client.ask("PUT", "/bucket/key", b"x" * 100_000)[0] == 200

        # One node starts in the future again. No connection to it can be made, and yet all name it.
        third.stop()
        own = Clock(tmp_path / "own", 400 * DAY_MS)
        third.wrapper = own.wrapper
        third.start()
        message = f"the clock of node {name} is 400 days ahead"
        for node in cluster.nodes:
            block_until(lambda node=node: any(message in line for line in clock_warnings(node)))
        assert third.storectl("node", "accept-clock").returncode == exits.CONFIG
        third.wait_logged("CertificateRenewed")
        own.set(0)
        cluster.wait_ready()
        with closing(cluster.client(2)) as client:
            assert client.ask("GET", "/bucket/key")[2] == b"x" * 100_000

        for node in first, third:
            assert node.storectl("node", "accept-clock").returncode == 0
        block_until(lambda: not clock_warnings(second))
        assert not any(" bug " in node.log.read_text() for node in cluster.nodes)


@pytest.mark.long
def test_a_jump_outlasts_a_restart_until_the_operator_accepts_it(tmp_path):
    clock = Clock(tmp_path / "clock", 0)
    with running_node(tmp_path, arguments=("--workers=3",), wrapper=clock.wrapper) as node:
        version = put_locked(node)
        clock.set(600_000)  # clients' signatures are still accepted
        assert delete_locked(node, version) == (403, True)
        node.stop()
        node.start()
        assert delete_locked(node, version) == (403, True)
        assert "has jumped forward by 10 minutes" in clock_warnings(node)[0]
        assert node.storectl("node", "accept-clock").returncode == 0
        assert delete_locked(node, version) == (204, False)
        assert json.loads((node.state / CLOCK_JUMP_FILE).read_text())["jumped_ms"] == 0

        shift_clock(node.state, -DAY_MS)  # the fault of `storectl chaos`
        assert "has jumped back by 24 hours" in clock_warnings(node)[0]
        shift_clock(node.state, 0)
        block_until(lambda: not clock_warnings(node))

"""The rolling restart of the operator's guide fails no request of a client that does not retry."""

import contextlib
import json
import random
import signal
from concurrent.futures import ThreadPoolExecutor

import pytest

from cli import exits
from tests.support.e2e.cluster import ClusterOfProcesses, running_cluster
from tests.support.e2e.commands import json_output, refused
from tests.support.e2e.node import lose_directory
from tests.support.e2e.steady_load import BODY, Load, ask
from tests.support.waiting import block_until

pytestmark = pytest.mark.e2e
LARGE = random.Random(2).randbytes(20 << 20)  # its shards wait for dedicated connections


@pytest.mark.long
def test_the_stop_checks_notice_a_lost_disk_at_once(tmp_path):
    with running_cluster(tmp_path) as cluster:
        first, second, _ = cluster.nodes

        def ask_endpoint():
            return ask(cluster, 0, "GET", "/-/cluster", query="maintenance=true")[0]

        json_output(first, "node", "ok-to-stop", "--wait")
        block_until(lambda: ask_endpoint() == 200)
        lose_directory(second.drive(1))
        assert ask_endpoint() == 412
        assert (
            "is out of service"
            in json.loads(first.storectl("node", "ok-to-stop", "--json").stdout)["reason"]
        )


@pytest.mark.long
def test_a_rolling_restart_fails_no_request(tmp_path):
    with running_cluster(tmp_path) as cluster, ThreadPoolExecutor() as pool:
        first, second, _ = cluster.nodes
        assert ask(cluster, 0, "PUT", "/data")[0] == 200
        load = Load(cluster)
        running = pool.submit(load.run)
        try:
            json_output(first, "node", "maintenance", "on", "--wait")
            load.avoid(0)
            assert [ask(cluster, 0, "GET", path)[0] for path in ("/-/ready", "/-/cluster")] == [503, 200]  # fmt: skip
            assert ask(cluster, 1, "GET", "/-/cluster", query="maintenance=true")[0] == 412
            status, why = refused(second, "node", "maintenance", "on", "--timeout=0")
            assert (status, "is in maintenance" in why) == (exits.FAILED, True)
            first.kill()
            missed = load.written + 5
            block_until(lambda: load.written > missed or running.done())
            assert second.storectl("node", "ok-to-stop").returncode == exits.FAILED
            warnings = " ".join(second.status()["warnings"])
            assert "Check that it is running" in warnings
            assert "drive replace" not in warnings
            first.start()

            json_output(second, "node", "maintenance", "on", "--wait")
            load.avoid(1)
            assert second.stop() == exits.OK
            for key in range(missed - 5, missed):
                assert ask(cluster, 2, "GET", f"/data/{key}") == (200, BODY)
            second.start()
            json_output(first, "node", "ok-to-stop", f"127.0.0.1:{cluster.peer_ports[2]}", "--wait")
        finally:
            load.is_over.set()
        running.result()
        stop_during_a_large_upload(cluster)

        cluster.nodes[1].kill()
        block_until(lambda: ask(cluster, 0, "GET", "/-/cluster/read")[0] == 503)
        assert ask(cluster, 0, "GET", "/-/cluster")[0] == 503


@pytest.mark.long
def test_the_gateways_of_a_stopping_node_finish_the_uploads_of_other_nodes(tmp_path):
    with running_cluster(tmp_path, workers=2) as cluster:
        assert ask(cluster, 0, "PUT", "/data")[0] == 200
        stop_during_a_large_upload(cluster)


def stop_during_a_large_upload(cluster: ClusterOfProcesses) -> None:
    """Without the drives of the third node the upload would have too few shards."""
    third = cluster.nodes[2]
    with contextlib.closing(cluster.client(0)) as client:
        upload = client.begin("PUT", "/data/large", LARGE, len(LARGE) - 1000)
        third.process.send_signal(signal.SIGTERM)
        block_until(
            lambda: "about to stop" in cluster.nodes[1].storectl("node", "ok-to-stop").stdout
        )
        upload.send(LARGE[-1000:])
        assert upload.getresponse().status == 200
    assert third.process.wait(timeout=120) == exits.OK
    assert ask(cluster, 1, "GET", "/data/large") == (200, LARGE)

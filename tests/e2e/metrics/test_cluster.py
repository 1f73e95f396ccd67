"""Prometheus watches a real cluster while drives and nodes fail, and the metrics of the cluster follow each fault."""

import math
import os
import re
import shutil
import subprocess
import time

import pytest

from cli.chaos import faults
from cli.client import call_node
from cluster.admin.api.traffic import GetTraffic
from cluster.layout.levels import SUPPORTED_LEVEL
from cluster.transport.tls.identity import NODE_DAYS
from storectl.__main__ import STORECTL_COMMAND
from tests.support.e2e.cluster import Place, running_cluster
from tests.support.e2e.commands import text_output
from tests.support.e2e.node import NO_RESERVE, lose_directory
from tests.support.metrics.prometheus import dashboard_queries, running_prometheus
from tests.support.metrics.scraping import (
    ADMIN_LISTENER,
    CLUSTER_FAMILIES,
    Scraper,
    becomes,
    create_token,
    falls,
    fetch,
    rises,
)
from tests.support.metrics.traffic import MIB, ask
from tests.support.waiting import eventually

pytestmark = pytest.mark.e2e
DAY_SECONDS = 86_400
SMALL_RESERVE = {"STORECTL_DRIVE_MIN_FREE_MIB": "1"}  # without one, no drive counts as full


@pytest.mark.long
def test_an_operator_sees_and_repairs_faults_with_prometheus(tmp_path):
    place = Place(settings=NO_RESERVE | ADMIN_LISTENER | SMALL_RESERVE)
    with running_cluster(tmp_path, place_of=lambda _: place) as cluster:
        nodes = cluster.nodes
        token = create_token(nodes[0], "admin:GetMetrics")
        check_permissions(nodes[0], token)
        metrics = Scraper(nodes[0], token)
        urls = [node.admin_url for node in nodes]
        with running_prometheus(tmp_path / "prometheus", urls, token) as prometheus:
            serve_requests(nodes, metrics)
            fill_and_scrub_drives(nodes, metrics)
            check_dashboard(nodes, prometheus)
            assert (
                prometheus.firing("StorectlDriveDown")
                == prometheus.firing("StorectlNodeDown")
                == []
            )
            replace_a_dead_drive(nodes, metrics, prometheus)
            metrics.lint()
            lose_nodes(nodes, metrics, prometheus)
    # See tests/e2e/cluster/test_lost_volumes.py for the remaining one.
    assert CLUSTER_FAMILIES - metrics.checked == {"cluster_replaced_nodes"}


def name_of(node):
    return next(one["name"] for one in node.status()["nodes"] if one["is_asked"])


def check_permissions(node, token):
    other = create_token(node, "admin:ListDrives")
    statuses = [fetch(node.admin_url, "/metrics", one)[0] for one in ("", "wrong", other, token)]
    assert statuses == [401, 401, 403, 200]
    assert fetch(node.admin_url, "/api/v1/drives", token)[0] == 403


def serve_requests(nodes, metrics):
    """Any node reports the traffic of all."""
    with metrics.expecting(rises("drive_call_duration_seconds", call="commit")):
        ask(nodes[0], "PUT", "/bucket")
        for number, node in enumerate(nodes):
            ask(node, "PUT", f"/bucket/{number}", os.urandom(MIB))
        ask(nodes[2], "GET", "/bucket/absent", status=404)

    def check():
        report = call_node(nodes[1].state, GetTraffic(300))
        points, step = report.history, report.step_seconds
        assert sum(one.requests_per_second for one in points) * step == pytest.approx(5)
        assert sum(one.client_errors_per_second for one in points) * step == pytest.approx(1)
        assert sum(one.received_bytes_per_second for one in points) * step == pytest.approx(3 * MIB)

    eventually(check)

    def check_current():
        for node in nodes:
            ask(node, "HEAD", "/bucket")
        report = call_node(nodes[1].state, GetTraffic(0))
        assert [one.requests_per_second > 0 < one.memory_bytes for one in report.nodes] == [
            True
        ] * 3
        assert "HeadBucket" in [one.operation for one in report.operations]
        assert 0 < report.current.p50_seconds <= report.current.p99_seconds

    eventually(check_current)
    peer = name_of(nodes[1])
    metrics.has("peer_round_trip_seconds", pytest.approx(0.5, abs=0.49999), peer=peer)
    expires = pytest.approx(time.time() + NODE_DAYS * DAY_SECONDS, abs=2 * DAY_SECONDS)
    metrics.has("peer_certificate_expiry_timestamp_seconds", expires)
    with metrics.expecting(
        becomes("peer_clock_offset_seconds", pytest.approx(-60, abs=5), peer=peer)
    ):
        faults.shift_clock(nodes[1].state, -60_000)
    faults.shift_clock(nodes[1].state, 0)
    with metrics.expecting(becomes("peer_in_maintenance", 1, peer=peer)):
        nodes[0].wait_for_shards("/bucket/0", "/bucket/1", "/bucket/2")
        text_output(nodes[1], "node", "maintenance", "on")
    text_output(nodes[1], "node", "maintenance", "off")


def fill_and_scrub_drives(nodes, metrics):
    node, path = nodes[0], str(nodes[0].drive(1))
    size = shutil.disk_usage(path).total
    metrics.has("drive_capacity_bytes", size, path=path)
    metrics.has("cluster_raw_capacity_bytes", 6 * size)
    metrics.has("drive_garbage_bytes", pytest.approx(0, abs=4 << 20), path=path)
    metrics.has("drive_reclaimable_bytes", pytest.approx(0, abs=4 << 20), path=path)
    metrics.has("drive_index_free_bytes", None, path=path)  # the index is on the drive
    drives = {one["path"]: one["drive"] for one in node.status()["drives"]}
    everywhere = [(one.state, drives[str(one.drive(number))]) for one in nodes for number in (1, 2)]
    with metrics.expecting(
        becomes("drive_free_bytes", 0, path=path),
        becomes("drive_state", 1, path=path, state="out_of_space"),
        becomes("cluster_raw_free_bytes", 0),
        becomes("cluster_usable_free_bytes", 0),
        becomes("set_full", 1, set="0"),
        becomes("set_writable", 0, set="0"),
    ):
        for state, drive in everywhere:
            faults.pretend(state, drive, "full")
    with metrics.expecting(becomes("set_writable", 1)):
        for state, drive in everywhere:
            faults.pretend(state, drive, "none")
    with metrics.expecting(
        becomes("drive_scrub_corruptions", 3, path=path),
        rises("drive_verified_timestamp_seconds", path=path),
        rises("repair_shards_total"),
        rises("repair_bytes_total"),
    ):
        for shard in node.drive(1).glob("shards/*/*"):
            shard.unlink()
        text_output(node, "scrub", "start", path)
    metrics.has("drive_scrub_progress_ratio", 1, path=path)
    metrics.has("drive_scrub_window_too_short", 0, path=path)
    # Deleted files are not disk errors. The tests of failing disks see these change.
    metrics.has("drive_errors_total", 0, path=path)
    metrics.has("drive_lost_ranges", 0, path=path)
    metrics.has("drive_errors_growing", 0, path=path)
    metrics.has("state_directory_failing", 0)


def check_dashboard(nodes, prometheus):
    queries = dashboard_queries()

    def check():
        ask(nodes[0], "PUT", "/bucket/small", b"x")  # rates need requests between two scrapes
        ask(nodes[0], "GET", "/bucket/small")
        queries[:] = [one for one in queries if not any(map(math.isfinite, prometheus.query(one)))]
        assert queries == []

    assert len(queries) > 30
    eventually(check)
    assert prometheus.query("sum(up)") == [3]
    (group,) = prometheus.ask("rules")["groups"]
    assert {rule["health"] for rule in group["rules"]} == {"ok"}


def replace_a_dead_drive(nodes, metrics, prometheus):
    """The alert says which drive has died, and its command repairs it from another machine, through another node."""
    node, path = nodes[0], str(nodes[0].drive(2))
    metrics.has("cluster_tolerated_drive_failures", 2)
    metrics.has("cluster_has_parity", 1)
    metrics.has("cluster_tolerated_disk_failures", 0)  # all drives are in one temporary directory
    metrics.has("set_tolerated_disk_failures", 0)
    with metrics.expecting(
        becomes("drive_up", 0, path=path),
        rises("drive_faults_total", 1, path=path),
        becomes("cluster_drives", 1, state="down"),
        becomes("cluster_tolerated_drive_failures", 1),
        becomes("cluster_tolerated_node_failures", 0),
        becomes("set_tolerated_drive_failures", 1),
        becomes("set_voting_drives", 5),
        rises("cluster_warnings"),
    ):
        lose_directory(node.drive(2))
    (alert,) = prometheus.wait_for_alerts("StorectlDriveDown", 1)
    assert (alert["labels"]["node"], alert["labels"]["path"]) == (name_of(node), path)
    command = re.search(r"run `storectl (drive replace \w+)`", alert["annotations"]["description"])[
        1
    ]
    remote = {"STORECTL_ACCESS_KEY": node.access_key, "STORECTL_SECRET_KEY": node.secret_key}
    for family in "cluster_feature_level", "cluster_supported_feature_level":
        metrics.has(family, SUPPORTED_LEVEL)  # tests/upgrade/test_levels.py sees them change
    with metrics.expecting(rises("cluster_layout_epoch"), becomes("drive_up", 1, path=path)):
        node.drive(2).mkdir()
        subprocess.run(
            [*STORECTL_COMMAND, "--endpoint", nodes[1].admin_url, *command.split(), "--yes"],
            env=os.environ | remote,
            check=True,
            timeout=120,
        )
    prometheus.wait_for_alerts("StorectlDriveDown", 0)


def lose_nodes(nodes, metrics, prometheus):
    """One drive lacks shards when a node dies, so that an object is unreadable. Then the quorum is lost, too."""
    node, path, peer = nodes[0], str(nodes[0].drive(1)), name_of(nodes[2])
    with metrics.expecting(
        becomes("peer_up", 0, peer=peer),
        rises("peer_outages_total", peer=peer),
        becomes("peer_round_trip_seconds", None, peer=peer),
        becomes("cluster_nodes", 1, state="down"),
        falls("cluster_raw_capacity_bytes"),
    ):
        nodes[2].kill()
    (alert,) = prometheus.wait_for_alerts("StorectlNodeDown", 1)
    assert alert["labels"]["node"] == peer
    with metrics.expecting(
        becomes("drive_missing_shards", 3, path=path), becomes("cluster_unreadable_objects", 3)
    ):
        for shard in node.drive(1).glob("shards/*/*"):
            shard.unlink()
        text_output(node, "scrub", "start", path)
    metrics.has("cluster_blocking_objects", 0)  # no move waits for them
    for family in "cluster_revoked_nodes", "cluster_exposed_secrets":
        metrics.has(family, 0)  # tests/e2e/rotation/test_theft.py sees them change
    with metrics.expecting(becomes("cluster_has_quorum", 0)):
        nodes[1].kill()
    prometheus.wait_for_alerts("StorectlQuorumLost", 1)
    assert len(call_node(node.state, GetTraffic()).unreachable) == 2

"""The status, the stop gate and retirements agree about the zones of a real cluster."""

from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.support.e2e.cluster import Place, running_cluster
from tests.support.e2e.commands import id_of
from tests.support.e2e.node import NO_RESERVE
from tests.support.waiting import block_until

pytestmark = [pytest.mark.e2e, pytest.mark.long]


def in_a_zone(number):
    return Place(settings={**NO_RESERVE, "STORECTL_NODE_ZONE": "aabc"[number]})


def test_a_zone_may_stop_and_keeps_a_drive_when_all_are_retired_at_once(tmp_path):
    with running_cluster(tmp_path, nodes=4, drives=1, erasure="2+1", place_of=in_a_zone) as cluster:
        first, second, third, fourth = cluster.nodes
        assert sorted(node["zone"] for node in first.status()["nodes"]) == list("aabc")
        block_until(lambda: first.status()["tolerates"]["zones"] == 1)
        verdict = third.storectl("node", "ok-to-stop", "--zone", "a", "--wait")
        assert verdict.stdout == "zone a can be stopped\n"
        assert "zone" in third.storectl("node", "ok-to-stop", "--zone", "z").stderr

        def retire(node):
            return node.storectl("node", "retire", str(id_of(node)), "--yes", "--no-wait")

        with ThreadPoolExecutor() as pool:
            (refused,) = (one for one in pool.map(retire, (first, second)) if one.returncode)
        assert "cannot be retired" in refused.stderr
        fourth.kill()
        verdict = third.storectl("node", "ok-to-stop", "--zone", "a")
        assert verdict.returncode == 1
        assert verdict.stdout.startswith("zone a cannot be stopped")

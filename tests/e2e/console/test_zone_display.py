"""The commands, the metrics and the console show the zone of each node, and how many zones may fail."""

import re

import pytest
from playwright.sync_api import expect

from tests.support.e2e.cluster import Place, running_cluster
from tests.support.e2e.node import NO_RESERVE
from tests.support.metrics.scraping import ADMIN_LISTENER, ZONE_FAMILIES, Scraper, create_token
from tests.support.waiting import eventually

pytestmark = pytest.mark.e2e


def in_own_zone(number):
    return Place(settings=NO_RESERVE | ADMIN_LISTENER | {"STORECTL_NODE_ZONE": f"room{number}"})


def wait_for_output(node, command, pattern):
    def check():
        output = node.storectl(*command.split()).stdout
        assert re.search(pattern, output), output

    eventually(check)


@pytest.mark.long
def test_zones_are_shown(console, tmp_path):
    with running_cluster(tmp_path, drives=1, erasure="2+1", place_of=in_own_zone) as cluster:
        node, page = cluster.nodes[0], console.page
        for number in range(3):
            wait_for_output(node, "node list", f" room{number} ")
        wait_for_output(node, "cluster status", "zones: .* can tolerate the loss of 1 more zone")
        wait_for_output(node, "layout plan", "zones that may fail +1 +1")
        metrics = Scraper(node, create_token(node, "admin:GetMetrics"))
        metrics.has("node_zone", 1, zone="room0")
        metrics.has("cluster_tolerated_zone_failures", 1)
        assert metrics.checked == ZONE_FAMILIES

        console.sign_in(node)
        expect(page.get_by_text("1 zone may fail")).to_be_visible()
        console.visit("/nodes")
        expect(page.get_by_text("zone room1")).to_be_visible()
        console.check("zones")
        console.visit("/nodes?view=nodes")
        expect(page.get_by_role("cell", name="room2")).to_be_visible()
        console.press("Plan a change")
        expect(page.get_by_role("row", name="Zones that may fail 1 1")).to_be_visible()
        page.goto("about:blank")  # it would poll the stopped node

        cluster.nodes[2].kill()
        wait_for_output(node, "cluster status", "may fail after the loss of one more zone")
        metrics.has("cluster_tolerated_zone_failures", 0)

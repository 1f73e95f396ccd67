"""A store says at its start and in its status that it has no parity, or that its drives share a disk."""

import json

import pytest

from tests.support.e2e.node import running_node
from tests.support.e2e.short_start import running_in
from tests.support.metrics.scraping import Scraper, create_token
from tests.support.waiting import block_until

pytestmark = pytest.mark.e2e
ADMIN_LISTENER = ("--admin-listen=127.0.0.1:0",)


def test_a_store_without_parity_says_so(tmp_path):
    store = tmp_path / "store"
    with running_in(
        store, ("node", "start", str(store)), {"STORECTL_NODE_LISTEN": "127.0.0.1:0"}
    ) as node:
        block_until(lambda: "root keys" in node.output())
        assert "Warning: this store has no parity" in node.output()
        reported = node.storectl("cluster", "status").stdout
        assert "code 1+0 (no parity)\n" in reported
        assert "warning: this store has no parity" in reported
        assert (
            json.loads(node.storectl("cluster", "status", "--json").stdout)["has_parity"] is False
        )


def test_the_log_and_the_metrics_say_that_a_store_has_no_parity(tmp_path):
    with running_node(tmp_path, drives=1, arguments=ADMIN_LISTENER) as node:
        node.wait_logged('LowRedundancy warning="this store has no parity')
        Scraper(node, create_token(node, "admin:GetMetrics")).has("cluster_has_parity", 0)


@pytest.mark.long
def test_six_directories_on_one_disk_do_not_tolerate_its_loss(tmp_path):
    warning = (
        "all 6 drives are directories on one disk, so at best the store survives the loss of 2 directories, but not "
        "of that disk"
    )
    with running_node(tmp_path, drives=6) as node:
        node.wait_logged(f'LowRedundancy warning="{warning}')
        status = json.loads(node.storectl("cluster", "status", "--json").stdout)
        assert any(warning in line for line in status["warnings"])
        for counts in (status["tolerates"], status["sets"][0]["tolerates"]):
            assert (counts["drives"], counts["disks"]) == (2, 0)
        plan = json.loads(node.storectl("layout", "plan", "--json").stdout)["after"]
        assert (plan["tolerates_drives"], plan["tolerates_disks"]) == (2, 0)
        assert "disks that may fail" in node.storectl("layout", "plan").stdout

"""The console forecasts a further drive. It, the status and the metrics then follow the move to that drive."""

import pytest
from playwright.sync_api import expect

from tests.console.driver import ADMIN_LISTENER
from tests.e2e.node import running_node
from tests.metrics.scraping import Scraper
from tests.metrics.test_cluster import create_token
from tests.metrics.test_node import ask
from tests.tier.processes import run

pytestmark = [pytest.mark.e2e, pytest.mark.long]
OBJECTS, SIZE = 40, 200_000


def test_a_move_is_planned_and_shows_its_progress(console, tmp_path):
    with running_node(tmp_path, drives=3, arguments=ADMIN_LISTENER) as node:
        page, metrics = console.page, Scraper(node, create_token(node, "admin:GetMetrics"))
        ask(node, "PUT", "/bucket")
        for number in range(OBJECTS):
            ask(node, "PUT", f"/bucket/{number}", bytes(SIZE))
        console.sign_in(node)
        console.visit("/nodes")
        console.press("Plan a change")
        dialog = page.get_by_role("dialog")
        expect(dialog).to_contain_text("About 0 B will move")
        page.get_by_role("combobox", name="Retire a drive").select_option(index=1)
        expect(dialog).to_contain_text("To use the code 2+1, the store needs 1 more drive")
        page.get_by_role("spinbutton").fill("0.5")
        expect(dialog.get_by_role("row", name="new new machine")).to_be_visible()
        console.check("forecast")
        page.keyboard.press("Escape")

        metrics.has("move_left_bytes", 0)
        run(node, "heal", "pause")
        node.drive(4).mkdir()
        run(node, "drive", "add", str(node.drive(4)), "--yes")
        run(node, "layout", "apply", "--yes")
        metrics.has("move_left_bytes", pytest.approx(OBJECTS * SIZE * 3 / 2 / 4, rel=0.3))
        metrics.has("move_done_bytes", 0)
        metrics.has("move_waiting", 1)
        assert "moving data: 0% of about" in node.storectl("cluster", "status").stdout
        expect(page.get_by_text("It waits, because background work is paused")).to_be_visible()
        console.check("moving")

        run(node, "heal", "speed", "0.1")
        run(node, "heal", "resume")
        metrics.has("move_left_seconds", pytest.approx(60, abs=59.9))
        metrics.has("move_waiting", 0)
        metrics.has("move_left_bytes", 0)
        expect(page.get_by_text("No shard is missing")).to_be_visible()
        page.goto("about:blank")  # it would poll the stopped node

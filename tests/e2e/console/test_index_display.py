"""The console and the metrics show an external index, and the errors of its disk."""

import time

import msgspec
import pytest
from playwright.sync_api import expect

from cluster.drives.disk_errors import DiskErrorKind, ErrorHistory
from cluster.state.directory import MARKS_FILE
from tests.support.metrics.scraping import Scraper

pytestmark = pytest.mark.e2e


@pytest.mark.long
def test_a_failing_ssd_is_shown(console, node, tmp_path):
    node.stop()
    node.settings = {**node.settings, "STORECTL_NODE_INDEX_DIRECTORIES": str(tmp_path)}
    node.start()
    drive = node.status()["drives"][0]
    moved = node.storectl("drive", "move-index", drive["path"], "--force", "--yes")
    assert moved.returncode == 0, moved.stderr
    token = node.storectl("token", "create", "scraper", "--allow=admin:GetMetrics").stdout.strip()
    node.stop()
    errors = ErrorHistory()
    for _ in range(10):
        errors = errors.add(DiskErrorKind.READ, "", "failed", int(time.time() * 1000))
    marks = {"index_errors": {drive["drive"]: errors}}
    (node.state / MARKS_FILE).write_bytes(msgspec.json.encode(marks))
    node.start()

    Scraper(node, token).has("drive_errors_growing", 1, path=drive["path"])
    console.sign_in(node)
    console.visit("/nodes")
    console.page.get_by_role("button", name="Index disk failing").click()
    panel = console.page.get_by_role("dialog")
    for text in str(tmp_path), "10 read, 0 write", "move-index --back":
        expect(panel).to_contain_text(text)
    console.check("index")

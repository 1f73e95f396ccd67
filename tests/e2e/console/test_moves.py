"""The console forecasts a further drive. It, the status and the metrics then follow the move to that drive.

The same holds for a change of the erasure code.
"""

import pytest
from playwright.sync_api import expect

from tests.support.console.driver import ADMIN_LISTENER
from tests.support.e2e.index_damage import damage_leaf, fill_and_stop
from tests.support.e2e.node import running_node
from tests.support.metrics.scraping import MOVE_FAMILIES, Scraper, create_token
from tests.support.metrics.traffic import ask
from tests.support.tier.processes import run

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


def test_an_advised_code_is_planned_and_its_change_shows_its_progress(console, tmp_path):
    with running_node(tmp_path, drives=3, arguments=(*ADMIN_LISTENER, "--erasure=3+0")) as node:
        page, metrics = console.page, Scraper(node, create_token(node, "admin:GetMetrics"))
        ask(node, "PUT", "/bucket")
        for number in range(OBJECTS):
            ask(node, "PUT", f"/bucket/{number}", bytes(SIZE))
        run(node, "heal", "speed", "0.02")
        metrics.has("recoding_left_bytes", 0)
        console.sign_in(node)
        console.visit("/nodes")
        expect(page.get_by_text("the store would survive the loss of a drive")).to_be_visible()
        console.check("code-advice")
        console.press("Change to 2+1…")
        dialog = page.get_by_role("dialog")
        expect(dialog).to_contain_text("Afterwards (2+1)")
        console.check("code-plan")
        dialog.get_by_role("textbox").fill("4+2")
        expect(dialog).to_contain_text("the store needs 3 more drives")
        dialog.get_by_role("textbox").fill("2+1")
        dialog.get_by_role("button", name="Change the code").click()

        metrics.has("recoding_left_bytes", pytest.approx(OBJECTS * SIZE / 2, rel=0.999))
        metrics.has("recoding_done_bytes", pytest.approx(OBJECTS * SIZE / 2, rel=0.999))
        metrics.has("recoding_left_seconds", pytest.approx(300, abs=299.9))
        expect(page.get_by_role("progressbar", name="Changing the code to 2+1")).to_be_visible()
        console.check("recoding")
        run(node, "heal", "pause")
        metrics.has("recoding_waiting", 1)
        run(node, "heal", "speed", "max")
        run(node, "heal", "resume")
        metrics.has("recoding_left_bytes", 0)
        metrics.has("recoded_bodies_total", OBJECTS)
        metrics.has("recoded_bytes_total", OBJECTS * SIZE)
        assert metrics.checked == {name for name in MOVE_FAMILIES if name.startswith("recod")}
        expect(page.get_by_text("No shard is missing")).to_be_visible()
        page.goto("about:blank")


def test_an_object_that_holds_up_a_change_is_named_and_given_up(console, tmp_path):
    with running_node(tmp_path, drives=3, arguments=(*ADMIN_LISTENER, "--erasure=3+0")) as node:
        page, metrics = console.page, Scraper(node, create_token(node, "admin:GetMetrics"))
        ask(node, "PUT", "/bucket")
        ask(node, "PUT", "/bucket/lost", bytes(SIZE))
        next(node.drive(1).glob("shards/*/*")).unlink()
        run(node, "layout", "code", "2+1", "--yes", "--no-wait")
        metrics.has("cluster_blocking_objects", 1)
        console.sign_in(node)
        console.visit("/nodes")
        expect(page.get_by_text("It waits, because 'bucket/lost' is unreadable")).to_be_visible()
        console.press("List them")
        expect(page.get_by_role("dialog")).to_contain_text("code change")
        console.check("unreadable")
        console.press("Give up…")
        page.get_by_role("button", name="Give up", exact=True).click()
        expect(page.get_by_role("dialog")).to_have_count(0)
        metrics.has("cluster_blocking_objects", 0)
        page.goto("about:blank")  # it would poll the stopped node


@pytest.mark.long
def test_lost_keys_are_named_and_given_up(console, tmp_path):
    with running_node(tmp_path, drives=1, arguments=ADMIN_LISTENER) as node:
        fill_and_stop(node)
        damage_leaf(node.drive(1))
        node.start()
        run(node, "scrub", "start")
        page, metrics = console.page, Scraper(node, create_token(node, "admin:GetMetrics"))
        metrics.has("drive_lost_ranges", 1)
        console.sign_in(node)
        console.visit("/nodes")
        console.press("List the keys")
        expect(page.get_by_role("dialog")).to_contain_text("After data/0")
        console.check("lost-keys")
        console.press("Give up…")
        page.get_by_role("button", name="Give up", exact=True).click()
        metrics.has("drive_lost_ranges", 0)
        page.goto("about:blank")

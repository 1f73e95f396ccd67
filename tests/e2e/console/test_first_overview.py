"""The first overview of a working store does not read like a fault."""

import pytest
from playwright.sync_api import expect

from cli.client import send_request
from cli.s3_client import send_s3
from cluster.admin.api import iam
from tests.e2e.console.steps import fill_bucket
from tests.support.console.driver import ADMIN_LISTENER
from tests.support.e2e.node import running_node
from tests.support.waiting import block_until

pytestmark = [pytest.mark.e2e, pytest.mark.long]


@pytest.mark.parametrize(("drives", "label"), [(1, "One drive"), (6, "Shared disk")])
def test_the_verdict_of_a_new_store_is_blue(console, tmp_path, drives, label):
    with running_node(tmp_path, drives=drives, arguments=ADMIN_LISTENER) as node:
        console.sign_in(node)
        console.visit("/overview")
        verdict = console.page.get_by_role("region", name="Verdict")
        expect(verdict).to_contain_text(label)
        expect(verdict).to_contain_class("info")
        console.page.goto("about:blank")  # it would poll the stopped node


def test_the_bar_shows_the_free_space_and_all_tabs_fit_a_laptop(console, node):
    page = console.page
    page.set_viewport_size({"width": 1280, "height": 800})
    send_request(node.state, iam.AddUser("ann", policies=("consoleAdmin",)))
    send_request(node.state, iam.SetPassword("ann", "correct horse battery"))
    console.sign_in(node, "ann", "correct horse battery")
    (space,) = node.status()["sets"]
    shown = page.get_by_role("meter", name="Free space").get_attribute("aria-valuenow")
    assert int(shown) == pytest.approx(100 * space["free_bytes"] / space["total_bytes"], abs=5)
    console.visit("/access/own")
    console.save_picture("access-tabs")
    expect(page.get_by_role("link", name="Your credentials")).to_be_in_viewport(ratio=1)


def test_an_unknown_tolerance_names_what_it_waits_for(console, tmp_path):
    with running_node(tmp_path, arguments=ADMIN_LISTENER) as node:
        fill_bucket(node, "photos", {})
        node.storectl("heal", "pause").check_returncode()
        capacity = node.status()["sets"][0]["total_bytes"]
        for number in 1, 2, 3:  # each misses another object
            node.drive(number).rename(tmp_path / "away")
            block_until(lambda: count_active_drives(node) == 5)
            assert node.status()["sets"][0]["total_bytes"] == capacity
            send_s3(node.state, "PUT", "photos", str(number), body=bytes(1 << 20))
            (tmp_path / "away").rename(node.drive(number))
            block_until(lambda: count_active_drives(node) == 6)
        console.sign_in(node)
        expect(console.page.get_by_text("Unknown, waiting for drive")).to_be_visible()
        console.check("unknown-tolerance")
        console.page.goto("about:blank")  # it would poll the stopped node


def count_active_drives(node):
    return sum(drive["state"] == "active" for drive in node.status()["drives"])

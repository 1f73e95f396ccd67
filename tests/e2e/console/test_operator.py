"""An operator notices, understands and repairs faults of a real cluster, from the browser alone."""

import contextlib
import os
import re
import urllib.request

import pytest
from playwright.sync_api import expect

from tests.support.e2e.cluster import Place, running_cluster
from tests.support.e2e.node import NO_RESERVE, lose_directory

pytestmark = pytest.mark.e2e

OBJECTS = {f"/photos/{number}.jpg": os.urandom(100_000) for number in range(12)}
SHARED = os.urandom(300_000)


@pytest.fixture
def cluster(tmp_path):
    def place_of(number):
        own = {"STORECTL_ADMIN_LISTEN": "127.0.0.1:0", "STORECTL_NODE_NAME": f"store{number + 1}"}
        return Place(settings=NO_RESERVE | own)

    with running_cluster(tmp_path, place_of=place_of) as cluster:
        with contextlib.closing(cluster.client(0)) as client:
            assert client.ask("PUT", "/photos")[0] == 200
            for path, content in OBJECTS.items():
                statuses = (client.ask("PUT", path, content)[0] for _ in range(3))
                assert 200 in statuses  # as an SDK would, repeat a 503 of a very busy machine
        yield cluster


@pytest.mark.long
def test_an_operator_repairs_a_drive_and_follows_an_outage(console, cluster):
    console.sign_in(cluster.nodes[0])
    expect(verdict(console)).to_have_text(
        "All drives work, and the store can lose 2 directories, but not a disk that they share."
    )
    expect(figure(console, "Can still lose")).to_contain_text("2 directories or 1 node")
    expect(figure(console, "Stored")).to_contain_text("12 objects in 1 bucket")
    expect(
        console.page.get_by_role("img", name=re.compile("Throughput.*highest [1-9]"))
    ).to_be_visible()
    console.check("overview")

    link = upload_and_share(console)
    replace_a_failed_drive(console, cluster)
    with urllib.request.urlopen(link) as response:
        assert response.read() == SHARED
    add_and_retire_a_drive(console, cluster)
    prepare_a_node_for_a_stop(console)
    lose_nodes(console, cluster)


@pytest.mark.long
def test_an_operator_revokes_a_stolen_node(console, cluster):
    page = console.page
    cluster.nodes[2].kill()
    console.sign_in(cluster.nodes[0])
    expect(verdict(console)).to_contain_text("Node store3 is down")
    console.visit("/nodes")
    tile = page.get_by_title(f"{cluster.nodes[2].drive(1)} of node store3")
    expect(tile).to_contain_text("…/drive1Unreachable")
    console.visit("/nodes?view=nodes")
    console.press("Actions for node store3")
    page.get_by_role("menuitem", name="Revoke…").click()
    expect(page.get_by_role("dialog")).to_contain_text("until this data is rebuilt")
    console.press("Revoke the node")
    expect(page.get_by_role("row", name="store3")).to_contain_text("Revoked")
    console.visit("/overview")
    expect(verdict(console)).to_contain_text("Node store3 was revoked; the store still serves")


def upload_and_share(console):
    page = console.page
    console.visit("/objects/photos")
    with page.expect_file_chooser() as chooser:
        console.press("Upload files")
    chooser.value.set_files({"name": "scan.pdf", "mimeType": "application/pdf", "buffer": SHARED})
    page.get_by_role("link", name="scan.pdf").click()
    page.get_by_role("radio", name="Shards").check()
    expect(page.locator(".shards li", has_text="store2")).to_have_count(2)
    console.press("Share")
    link = page.get_by_role("textbox", name="Link").input_value()
    console.visit("/buckets")
    console.press("Close the uploads")
    return link


def replace_a_failed_drive(console, cluster):
    page, directory = console.page, cluster.nodes[1].drive(2)
    console.visit("/nodes")
    tile = page.get_by_title(f"{directory} of node store2")
    expect(tile).to_contain_text(re.compile(r"Healthy.*\d m?s"))  # with its latency
    console.press("Pause")  # so that the rebuild can be seen
    expect(page.get_by_role("button", name="Resume")).to_be_visible()

    lose_directory(directory)
    expect(tile).to_contain_text("Missing")
    red, green, blue = map(int, re.findall(r"\d+", colour_of(tile.get_by_text("Missing"))))
    assert red > 2 * max(green, blue)
    expect(page.get_by_text("Can lose 1 directory, but no disk")).to_be_visible()
    console.check("nodes-failed")

    tile.click()
    expect(page.get_by_role("dialog").get_by_text("DriveTakenOut").first).to_be_visible()
    console.check("drive-failed")
    console.press("Replace…")
    dialog = page.get_by_role("dialog").last
    refusal = dialog.locator(".banner.danger")  # there is no new disk yet
    expect(refusal).to_contain_text("“New drive”; use the option “Node of that directory”")
    expect(dialog.get_by_label("New drive")).to_be_visible()
    console.check("replace-refused")
    expect(dialog.get_by_role("button", name="Replace the drive")).to_be_disabled()

    directory.mkdir()
    console.press("Check again")
    expect(dialog).to_contain_text(
        "Until the rebuild has ended, the affected data can lose 1 more drive"
    )
    console.check("replace")
    console.press("Replace the drive")
    expect(page.get_by_role("dialog")).to_have_count(0)
    tile = tile.first
    expect(tile).to_contain_text("Rebuilding")
    expect(page.get_by_role("progressbar", name="Repair")).to_have_attribute("aria-valuenow", "0")
    expect(page.get_by_role("heading", name="Unused drives")).to_have_count(0)
    expect(page.locator(".card", has_text="Leaving drives")).to_contain_text("No answer")
    console.check("nodes-rebuilding")

    console.press("Resume")
    expect(tile).to_contain_text("Healthy")
    expect(page.get_by_text("Can lose 2 directories, but no disk")).to_be_visible()
    console.visit("/nodes?view=history")
    console.check("history")


def add_and_retire_a_drive(console, cluster):
    page, directory = console.page, cluster.nodes[2].drive(3).with_name("wwn-0x5000c500a1b2c3d4")
    directory.mkdir()
    console.visit("/nodes?view=drives")
    console.press("Add a drive")
    page.get_by_role("combobox", name="Node").select_option(label="store3")
    page.get_by_role("textbox", name="Directory").fill(str(directory))
    expect(page.get_by_role("dialog")).to_contain_text("is formatted as a drive")
    console.press("Add the drive")
    row = page.get_by_role("row", name=f"/{directory.name} store3")
    expect(row).to_contain_text("Unused")
    console.check("drives")
    console.visit("/nodes")
    name = page.locator(".drive-name", has_text=directory.name)
    assert name.evaluate("name => name.scrollWidth <= name.clientWidth")
    console.save_picture("long-path")
    console.visit("/nodes?view=drives")

    row.get_by_role("button", name="Actions").click()
    page.get_by_role("menuitem", name="Retire…").click()
    expect(page.get_by_role("dialog")).to_contain_text("removed from node store3 at once")
    console.press("Retire the drive")
    expect(row).to_have_count(0)


def prepare_a_node_for_a_stop(console):
    page = console.page
    console.visit("/nodes?view=nodes")
    console.press("Actions for node store2")
    page.get_by_role("menuitem", name="Begin maintenance…").click()
    expect(page.get_by_role("dialog")).to_contain_text("All objects stay readable and writable")
    console.press("Begin maintenance")
    expect(page.get_by_role("row", name="store2")).to_contain_text("Maintenance")
    console.check("node-list")

    console.press("Actions for node store3")
    page.get_by_role("menuitem", name="Begin maintenance…").click()
    expect(page.get_by_role("dialog")).to_contain_text("cannot be stopped without failing requests")
    expect(page.get_by_role("button", name="Begin maintenance")).to_be_disabled()
    console.press("Cancel")

    console.press("Actions for node store2")
    page.get_by_role("menuitem", name="End maintenance").click()
    expect(page.get_by_role("row", name="store2")).to_contain_text("Up")


def lose_nodes(console, cluster):
    page = console.page
    console.visit("/overview")
    cluster.nodes[2].kill()
    expect(verdict(console)).to_contain_text("Node store3 is down; the store still serves")
    with contextlib.closing(cluster.client(0)) as client:  # this needs the rebuilt drive
        assert all(client.ask("GET", path)[-1] == content for path, content in OBJECTS.items())

    cluster.nodes[1].kill()
    outage = "2 of 3 nodes are down, so objects can be neither read nor written."
    expect(verdict(console)).to_have_text(outage)
    page.context.clear_cookies()
    console.submit_password(cluster.nodes[0].access_key, cluster.nodes[0].secret_key)
    expect(verdict(console)).to_have_text(outage)
    console.visit("/overview")
    console.check("overview-outage")
    console.visit("/nodes")
    expect(page.get_by_role("button", name="Unreachable")).to_have_count(4)
    console.save_picture("nodes-outage")

    cluster.nodes[0].kill()
    expect(page.get_by_text("This is how it was at")).to_be_visible()
    expect(page.get_by_role("button", name="Unreachable")).to_have_count(4)
    console.save_picture("nodes-disconnected")


def verdict(console):
    return console.page.get_by_role("region", name="Verdict").get_by_role("heading")


def figure(console, label):
    return console.page.locator(".stat").filter(has_text=label)


def colour_of(element):
    return element.evaluate("element => getComputedStyle(element).color")

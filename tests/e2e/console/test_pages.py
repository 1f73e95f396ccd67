"""Signing in, permissions, the keyboard, hostile names, and the pages that one node is enough for."""

import contextlib
import json
import re

import pytest
from playwright.sync_api import expect

from cli.client import send_request
from cluster.admin.api import iam
from ext.console.files import STATIC_DIRECTORY
from ext.notifications.api import AddTarget, ListDeadLetters, TargetSettings
from storectl import __version__
from tests.support.console.driver import ADMIN_LISTENER, PHONE
from tests.support.e2e.client import Client, connect_to
from tests.support.e2e.node import running_node
from tests.support.notifications.receivers import Receiver
from tests.support.waiting import block_until

pytestmark = pytest.mark.e2e

PASSWORD = "correct horse battery"
HOSTILE = "<img src=x onerror=alert(1)>"
WATCHING = """{"Version": "2012-10-17", "Statement": [
    {"Effect": "Allow", "Action": "admin:GetClusterStatus", "Resource": "*"}]}"""


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    arguments = (*ADMIN_LISTENER, "--grpc-listen=127.0.0.1:0")
    with running_node(tmp_path_factory.mktemp("console"), arguments=arguments) as node:
        yield node


def add_user(node, user, policy):
    send_request(node.state, iam.AddUser(user, policies=(policy,)))
    send_request(node.state, iam.SetPassword(user, PASSWORD))


def navigation(console):
    return console.page.get_by_role("navigation", name="Main").get_by_role("link")


def test_a_session_begins_with_a_password_and_ends_when_its_user_is_disabled(console, node):
    page = console.page
    add_user(node, "ann", "consoleAdmin")
    console.open(node, "/settings")
    console.submit_password("ann", "wrong")
    expect(page.get_by_role("alert")).to_contain_text("The name or the secret is wrong")
    console.check("sign-in")
    console.submit_password("ann", PASSWORD)
    expect(page.get_by_role("heading", name="Settings")).to_be_visible()
    assert page.evaluate("document.cookie") == ""

    console.visit("/logs?view=admin")
    send_request(node.state, iam.DisableUser("ann"))
    expect(page.get_by_text("Your session has ended")).to_be_visible()
    console.submit_password(node.access_key, node.secret_key)
    expect(page.get_by_role("button", name="admin:DisableUser")).to_be_visible()  # the same page

    console.press("Sign out")
    expect(page.get_by_role("heading", name="Sign in")).to_be_visible()


@pytest.mark.long
def test_users_see_only_what_they_may_use(console, node):
    page = console.page
    send_request(node.state, iam.SetPolicy("watching", WATCHING))
    add_user(node, "bob", "watching")
    console.sign_in(node, "bob", PASSWORD)
    console.visit("/nodes")
    expect(page.get_by_role("button", name="Healthy")).to_have_count(6)
    expect(page.locator("main").get_by_role("button")).to_have_count(6)
    assert not {"Logs", "Settings"} & set(navigation(console).all_inner_texts())
    console.visit("/logs")
    expect(page.get_by_text("You are not allowed to see this")).to_be_visible()
    console.save_picture("denied")

    send_request(node.state, iam.DetachPolicy("bob", "watching"))
    page.reload()
    expect(page.locator(".shell h1")).to_be_visible()
    assert not {"Overview", "Nodes and drives"} & set(navigation(console).all_inner_texts())


@pytest.mark.long
def test_the_logs_follow_requests_and_show_hostile_names_as_text(console, node):
    page = console.page
    console.sign_in(node)
    console.visit("/logs?view=request")
    expect(page.get_by_text("Nothing yet")).to_be_visible()
    with contextlib.closing(Client(node.endpoint, node.access_key, node.secret_key)) as client:
        client.ask("PUT", "/logged")
        client.ask("GET", f"/logged/{HOSTILE}")
    records = page.locator(".record")
    expect(records).to_contain_text([HOSTILE, "CreateBucket"])
    console.check("logs")

    page.get_by_role("checkbox", name="Only errors").check()
    expect(records).to_have_count(1)
    records.click()
    expect(page.get_by_role("dialog")).to_contain_text(HOSTILE)
    expect(page.locator("main img, dialog img")).to_have_count(0)

    assignment = (
        "text => { try { document.body.innerHTML = text } catch (error) { return error.name } }"
    )
    assert page.evaluate(assignment, HOSTILE) == "TypeError"
    while not console.problems:  # a violation of the policy is also what fails other tests
        page.wait_for_timeout(20)
    assert "TrustedHTML" in console.problems.pop()


@pytest.mark.long
def test_a_rule_sends_events_and_dead_letters_are_sent_again(console, node):
    page = console.page
    client = Client(node.endpoint, node.access_key, node.secret_key)
    with Receiver(lambda _: 400) as receiver, contextlib.closing(client):
        client.ask("PUT", "/notifying")
        settings = TargetSettings(kind="webhook", url=receiver.url)
        send_request(node.state, AddTarget("hook", settings))
        console.sign_in(node)
        console.visit("/buckets/notifying/events")
        console.press("Add a rule")
        page.get_by_label("Prefix of the keys").fill("<img")
        console.check("event-rule")
        console.press("Save")
        expect(page.get_by_role("row", name="hook:webhook")).to_contain_text("Created")
        client.ask("PUT", f"/notifying/{HOSTILE}")
        block_until(lambda: send_request(node.state, ListDeadLetters("hook")))

        console.visit("/targets")
        letters = page.get_by_role("link", name="1 dead letters of hook")
        expect(letters).to_be_visible()
        console.check("targets")
        letters.click()
        expect(page.get_by_role("row", name="status 400")).to_contain_text(HOSTILE)
        console.check("dead-letters")
        receiver.answer = lambda _: 200
        console.press("Send all again")
        expect(page.get_by_text("There are no dead letters")).to_be_visible()
        block_until(lambda: receiver.keys() == [HOSTILE])

        console.visit("/buckets/notifying/events")
        console.press("Actions for rule 1")
        page.get_by_role("menuitem", name="Delete").click()
        console.press("Delete")
        expect(page.get_by_text("There are no rules")).to_be_visible()


@pytest.mark.long
def test_the_settings_in_force_can_be_searched(console, node):
    page = console.page
    console.sign_in(node)
    console.visit("/settings")
    page.get_by_role("checkbox", name="Only those that are not the default").check()
    expect(page.get_by_text("s3.region")).to_have_count(0)
    console.check("settings")
    page.get_by_role("searchbox").fill("min_free_mib")
    expect(page.get_by_role("definition")).to_have_text("0The default is 1024.")
    assert re.search(r"drive.min_free_mib +0\n", node.storectl("config", "in-force").stdout)

    console.visit("/settings?view=checks")
    expect(page.get_by_role("row", name="clocks")).to_contain_text("Passed")
    console.check("checks")

    page.get_by_role("link", name="gRPC").click()
    expect(page.get_by_role("row", name="http://127.0.0.1:")).to_contain_text("None")
    console.check("grpc")


@pytest.mark.long
def test_a_scrub_shows_a_damaged_shard_among_the_errors_of_its_drive(console, node):
    with contextlib.closing(Client(node.endpoint, node.access_key, node.secret_key)) as client:
        client.ask("PUT", "/scrubbed")
        for number in range(10):
            client.ask("PUT", f"/scrubbed/{number}", bytes(1_000_000 + number))
    node.wait_for_shards(*(f"/scrubbed/{number}" for number in range(10)))
    for shard in node.drive(3).glob("shards/*/*"):
        shard.write_bytes(shard.read_bytes().replace(bytes(1000), b"\1" * 1000, 10))
    console.sign_in(node)
    console.visit("/nodes")
    console.page.get_by_role("button", name="drive3").click()
    expect(console.page.get_by_role("dialog")).to_contain_text("There is none in the recent log")
    console.press("Scrub now")
    dialog = console.page.get_by_role("dialog")
    expect(dialog).to_contain_text("0 read, 0 write, 10 checksum")
    expect(dialog).to_contain_text("ShardDamaged")
    expect(dialog).to_contain_text("should be replaced")
    console.check("failing-disk")
    console.press("Clear errors")
    expect(console.page.get_by_text("Failing")).to_have_count(0)


@pytest.mark.long
def test_the_scrub_window_is_set_and_removed(console, node):
    console.sign_in(node)
    console.visit("/nodes")
    for hours, shown in ("sat 1:00-5:00", "Sat 01:00-05:00 UTC"), ("", "Any time"):
        console.press("Window…")
        console.page.get_by_label("Hours in UTC").fill(hours)
        console.press("Set the window")
        expect(console.page.get_by_text(shown, exact=True)).to_be_visible()


@pytest.mark.long
def test_the_table_of_nodes_shows_versions(console, node):
    console.sign_in(node)
    console.visit("/nodes?view=nodes")
    expect(console.page.get_by_role("row", name=__version__)).to_be_visible()


@pytest.mark.long
def test_the_keyboard_is_enough_and_updates_keep_the_focus(console, node):
    page, press = console.page, console.page.keyboard.press
    console.sign_in(node)
    console.visit("/nodes")
    opener = page.get_by_role("button", name="Actions for node")
    while not opener.evaluate("element => element === document.activeElement"):
        press("Tab")
    press("Enter")
    press("ArrowDown")
    expect(page.get_by_role("menuitem", name="Retire…")).to_be_focused()
    press("Escape")
    expect(opener).to_be_focused()

    press("Tab")
    tile = page.get_by_role("button", name="drive1")
    assert node.storectl("heal", "speed", "7").returncode == 0
    expect(page.get_by_text("At most 7 MiB/s")).to_be_visible()
    expect(tile).to_be_focused()
    press("Enter")
    expect(page.get_by_role("dialog")).to_contain_text(str(node.drive(1)))
    expect(page.get_by_role("dialog")).not_to_contain_text("of set")
    press("Escape")
    expect(tile).to_be_focused()

    page.set_viewport_size(PHONE)
    expect(navigation(console)).to_have_count(0)
    console.press("Menu")
    navigation(console).first.click()
    expect(page.get_by_role("heading", name="Overview")).to_be_visible()
    expect(navigation(console)).to_have_count(0)


def test_files_are_revalidated_and_nothing_else_is_served(node):
    def get(path, **headers):
        with contextlib.closing(connect_to(node.admin_url, timeout=60)) as connection:
            connection.request("GET", path, headers=headers)
            response = connection.getresponse()
            return response.status, response.headers, response.read()

    _, headers, body = get("/static/main.js")
    assert body == (STATIC_DIRECTORY / "main.js").read_bytes()
    assert get("/static/main.js", **{"If-None-Match": headers["etag"]})[0] == 304
    for path in (
        "/static/../files.py",
        "/static/%2e%2e/files.py",
        "/static//etc/passwd",
        "/static/",
        "/docs/%2e%2e/README.md",
    ):
        assert get(path)[0] == 404


def test_the_console_asks_only_for_permissions_that_exist(node):
    """A misspelt action would hide its button from everyone."""
    with contextlib.closing(Client(node.admin_url, node.access_key, node.secret_key)) as client:
        allowed = json.loads(client.ask("GET", "/api/v1/caller")[-1])["actions"]
    scripts = "".join(path.read_text() for path in STATIC_DIRECTORY.rglob("*.js"))
    assert set(re.findall(r'"(admin:\w+)"', scripts)) <= set(allowed)

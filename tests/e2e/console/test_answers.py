"""Pages lead a user to the answer, and what they say is so."""

import json
import re
from datetime import UTC, datetime, timedelta

import pytest
from playwright.sync_api import expect

from cli.client import send_request
from cli.s3_client import send_s3
from cluster.admin.api import groups, iam
from cluster.admin.api.feed import LostRecord
from cluster.admin.api.history import GetHistory
from tests.e2e.console.steps import (
    VERSIONING,
    choose,
    fill_bucket,
    fill_form,
    sign_in_with_policy,
    submit,
)
from tests.support.console.driver import PHONE
from tests.support.e2e.commands import text_output
from tests.support.waiting import block_until

pytestmark = [pytest.mark.e2e, pytest.mark.long]


def set_policy(node, name, statement):
    send_request(node.state, iam.SetPolicy(name, json.dumps({"Statement": statement})))


def test_usage_names_old_versions_and_all_directories_to_any_user_who_may_scan(console, node):
    page = console.page
    fill_bucket(node, "heavy", {f"d{number:02}/a": bytes(99 - number) for number in range(17)})
    send_s3(node.state, "PUT", "heavy", query={"versioning": ""}, body=VERSIONING)
    for key, size in ("dump.sql", 4096), ("dump.sql", 4096), ("dump.sql", 1), ("gone", 2048):
        fill_bucket(node, "heavy", {key: bytes(size)})
    send_s3(node.state, "DELETE", "heavy", "gone")
    printed = text_output(node, "bucket", "usage", "heavy", "--depth=1")
    assert re.search(r"largest old versions\s+8.* KiB +heavy/dump.sql", printed)
    sign_in_with_policy(console, node, "owner", ("s3:*", "*"))
    console.visit("/objects/heavy")
    page.get_by_role("link", name="Usage").click()
    old = page.get_by_role("table", name="Largest old versions").locator("tbody tr")
    expect(old).to_have_text(["dump.sql8 KiB", "gone2 KiB"])
    console.check("usage-old-versions")
    console.press("Show more directories")
    page.get_by_role("link", name="d16/", exact=True).click()
    expect(page.get_by_text("83 B in all")).to_be_visible()


def test_a_user_with_one_directory_is_led_to_it_and_a_denial_can_be_traced(console, node):
    page = console.page
    fill_bucket(node, "homes", {"home/ann/notes": b""})
    limit = {"StringLike": {"s3:prefix": "home/${aws:username}/*"}}
    listing = {"Effect": "Allow", "Action": "s3:ListBucket", "Resource": "*", "Condition": limit}
    document = json.dumps({"Version": "2012-10-17", "Statement": listing})
    send_request(node.state, iam.SetPolicy("home", document))
    send_request(node.state, iam.AddUser("ann", policies=("home",)))
    send_request(node.state, iam.SetPassword("ann", "correct horse battery"))
    console.sign_in(node, "ann", "correct horse battery")
    console.visit("/objects/homes")
    denial = page.get_by_text("The request id is").inner_text()
    request_id = denial.split()[-1].removesuffix(".")
    assert "s3:ListBucket" in text_output(node, "trace", "--request", request_id)
    expect(page.get_by_role("link", name="home/ann/")).to_be_visible()
    console.check("entrances")
    page.get_by_role("link", name="home/ann/").click()
    expect(page.locator("a.entry")).to_have_text(["notes"])
    console.visit("/objects/homes")
    console.press("Open a directory")
    fill_form(page, {"Directory": "home/ann"})
    submit(console, "Open")
    expect(page.locator("a.entry")).to_have_text(["notes"])

    console.press("Sign out")
    console.submit_password(node.access_key, node.secret_key)
    expect(page.locator(".shell h1")).to_be_visible()
    page.set_viewport_size({"width": 1280, "height": 800})
    console.visit("/logs?view=request")
    page.get_by_label("Request id").fill(f" {request_id} ")
    expect(page.locator(".record")).to_have_count(1)
    cause = page.locator(".record").get_by_text("s3:ListBucket")
    assert cause.evaluate("text => text.scrollWidth <= text.clientWidth && text.clientWidth > 0")
    console.check("request-cause")


@pytest.mark.parametrize("below", ["", "1"])
def test_a_search_ignores_blanks_the_case_and_the_form_of_accents(console, page, node, below):
    names = ["Cafe\u0301 1", "caf\u00e9 2"]
    fill_bucket(node, "spelt", dict.fromkeys([*names, "other"], b""))
    for typed in " CAF\u00c9 ", "cafe\u0301":
        console.visit(f"/objects/spelt?below={below}")
        expect(page.locator("a.entry")).to_have_count(3)
        page.get_by_role("searchbox").fill(typed)
        expect(page.locator("a.entry")).to_have_text(names)


def test_the_audit_says_what_each_deletion_has_done(console, page, node):
    fill_bucket(node, "audited", {})
    send_s3(node.state, "DELETE", "audited", "never")
    send_s3(node.state, "PUT", "audited", query={"versioning": ""}, body=VERSIONING)
    written = send_s3(node.state, "PUT", "audited", "a.jpg")
    answers = [send_s3(node.state, "DELETE", "audited", "a.jpg") for _ in range(2)]
    for answer in [*answers, written]:
        version = {"versionId": answer.headers["x-amz-version-id"]}
        send_s3(node.state, "DELETE", "audited", "a.jpg", query=version)
    send_s3(node.state, "DELETE", "audited")
    marks = page.locator(".record .badge").filter(has_not_text="lost")
    console.visit("/logs?view=admin&bucket=audited&parts=deletions")
    of_key = ["deleted", "marker", "marker", "not found", "deleted"]
    expect(marks).to_have_text(["204", *of_key, "not found"])
    console.check("audit-effects")
    page.get_by_role("searchbox").fill("Audited/a.jpg ")
    expect(marks).to_have_text(of_key)
    printed = text_output(node, "trace", "--history", "--bucket=audited")
    assert printed.count("DeleteBucket ") == 1
    assert printed.count("there was nothing to delete") == 2


def test_joining_a_group_is_warned_of_and_is_saved_last(console, node):
    page = console.page
    set_policy(node, "no-admin", {"Effect": "Deny", "Action": "admin:*", "Resource": "*"})
    send_request(node.state, groups.AddGroup("guests", policies=("no-admin",)))
    for user in "yan", "zoe":
        send_request(node.state, iam.AddUser(user))
    send_request(node.state, groups.AddGroupMember("guests", "yan"))
    sign_in_with_policy(console, node, "chief", ("admin:*", "*"))
    console.visit("/access/groups")
    choose(page, "guests", "Members")
    warning = page.get_by_text("This can take away your own access")
    page.get_by_label("zoe").check()
    page.get_by_label("yan").uncheck()
    expect(warning).to_have_count(0)
    page.get_by_label("chief").check()
    expect(warning).to_be_visible()
    console.check("own-membership")
    submit(console, "Save")
    members = {one.group: one.members for one in send_request(node.state, groups.ListGroups())}
    assert sorted(members["guests"]) == ["chief", "zoe"]


def test_a_disabled_group_is_marked_and_a_search_outlasts_a_change(console, page, node):
    for number in range(9):
        send_request(node.state, iam.AddUser(f"clerk{number}"))
    send_request(node.state, groups.AddGroup("former"))
    send_request(node.state, groups.AddGroupMember("former", "clerk3"))
    send_request(node.state, groups.DisableGroup("former"))
    console.visit("/access/users")
    page.get_by_role("searchbox").fill("clerk3")
    rows = page.locator("tbody tr")
    expect(rows).to_contain_text(["former (disabled)"])
    choose(page, "clerk3", "Groups")
    page.get_by_label("former (disabled)").uncheck()
    submit(console, "Save")
    expect(page.get_by_text("former (disabled)")).to_have_count(0)
    expect(rows).to_have_count(1)


def test_a_template_refuses_a_bucket_that_does_not_exist(console, page):
    console.visit("/access/policies")
    console.press("Create policy")
    fill_form(page, {"Bucket": "misspelt"})
    console.press("Add to the policy")
    expect(page.get_by_role("dialog")).to_contain_text("There is no bucket misspelt")
    expect(page.get_by_label("Policy document")).to_have_value("")


def test_an_uploaded_directory_says_what_it_leaves_out(console, page, node, tmp_path):
    (tmp_path / "empty").mkdir()
    (tmp_path / "file").touch()
    fill_bucket(node, "picked", {})
    console.visit("/objects/picked")
    with page.expect_file_chooser() as chooser:
        console.press("Upload directory")
    chooser.value.set_files(tmp_path)
    expect(page.locator(".toast")).to_contain_text("leaves out empty directories")


def test_the_selection_on_a_phone_shows_the_count_that_it_may_cover(console, page, node):
    fill_bucket(node, "pocket", dict.fromkeys("abcd", b""))
    page.set_viewport_size(PHONE)
    console.visit("/objects/pocket")
    page.get_by_role("checkbox", name="Select b").check()
    expect(page.locator(".selection")).to_contain_text("1 of 4 selected")
    console.save_picture("selection", is_whole_page=False)
    page.evaluate("scrollTo(0, document.documentElement.scrollHeight)")
    summary = page.get_by_text("4 objects").bounding_box()
    assert summary["y"] + summary["height"] <= page.locator(".selection").bounding_box()["y"]


def test_the_audit_shows_a_crash_in_a_search_that_ends_before_the_restart(console, node):
    fill_bucket(node, "crashed", {"a": b""})
    before = datetime.now(UTC) - timedelta(seconds=1)
    send_s3(node.state, "DELETE", "crashed", "a")
    node.kill()
    killed = datetime.now(UTC)
    node.start()
    search = GetHistory(bucket="crashed", since=before, until=killed)
    block_until(lambda: LostRecord in map(type, send_request(node.state, search).records))
    console.sign_in(node)
    console.visit("/logs?view=admin&bucket=crashed")
    expect(console.page.get_by_text("Matching records may be missing between")).to_have_count(1)
    console.check("audit-gap")

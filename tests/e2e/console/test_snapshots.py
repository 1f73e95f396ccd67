"""Taking, browsing, scheduling and removing snapshots in the browser, and restoring from them."""

import zipfile

import pytest
from playwright.sync_api import expect

from cli.client import send_request
from cli.s3_client import send_s3
from cluster.admin.api import snapshots as api
from tests.e2e.console.steps import (
    VERSIONING,
    amounts,
    choose,
    contents,
    fill_bucket,
    fill_form,
    listed,
    open_rewind,
    press_through,
    sign_in_with_policy,
    submit,
)
from tests.support.e2e.commands import text_output
from tests.support.upgrade.frozen_stores import running_frozen_store
from tests.support.waiting import block_until

pytestmark = [pytest.mark.e2e, pytest.mark.long]


def take(node, bucket, name="before"):
    return send_request(node.state, api.CreateSnapshot(bucket, name)).readable_as


def snapshots_of(node, bucket):
    return send_request(node.state, api.ListSnapshots(bucket)).buckets[0]


def names_of(node, bucket):
    return [snapshot.name for snapshot in snapshots_of(node, bucket).snapshots]


def alert(page):
    return page.get_by_role("dialog").last.get_by_role("alert")


def download(page, start):
    with page.expect_download() as started:
        start()
    return started.value.path()


def test_a_snapshot_is_taken_shows_its_space_and_is_removed(console, page, node):
    fill_bucket(node, "photos", {"cat": bytes(4096)})
    console.visit("/buckets/photos/snapshots")
    console.check("snapshots-none")
    console.press("Take a snapshot")
    fill_form(page, {"Name (optional)": "no blanks"})
    console.press("Take snapshot")
    expect(alert(page)).to_contain_text("cannot name a snapshot")
    fill_form(page, {"Name (optional)": "monday"})
    console.check("snapshots-take")
    submit(console, "Take snapshot")
    expect(page.get_by_role("link", name="monday")).to_be_visible()

    send_s3(node.state, "DELETE", "photos", "cat")
    block_until(lambda: node.status()["snapshots"]["kept_bytes"])
    for path in ("/overview", "/buckets/photos/usage", "/buckets/photos/snapshots"):
        console.visit(path)
        expect(page.locator(".stat", has_text="Only in snapshots")).to_contain_text("4 KiB")
        console.check(f"snapshots-space-{path.rpartition('/')[2]}")

    choose(page, "monday", "Remove")
    send_request(node.state, api.RemoveSnapshot("photos", "monday"))
    removed = take(node, "photos", "monday")
    console.press("Remove")
    expect(alert(page)).to_contain_text("was removed meanwhile")
    submit(console, "Cancel")
    assert names_of(node, "photos") == ["monday"]
    console.visit("/buckets/photos/snapshots")
    choose(page, "monday", "Remove")
    console.check("snapshots-remove")
    submit(console, "Remove")
    expect(page.get_by_text("This bucket has no snapshots")).to_be_visible()
    console.visit(f"/objects/{removed}")
    expect(page.get_by_text("This snapshot does not exist")).to_be_visible()


def test_a_snapshot_is_browsed_and_offers_no_change(console, page, node):
    bucket = "a-bucket-whose-name-is-too-long-for-that-of-its-snapshot"
    send_s3(node.state, "PUT", bucket)
    send_s3(node.state, "PUT", bucket, query={"versioning": ""}, body=VERSIONING)
    fill_bucket(node, bucket, {"docs/plan.txt": b"first"})
    fill_bucket(node, bucket, {"docs/plan.txt": b"second"}, **{"x-amz-tagging": "by=ann"})
    take(node, bucket)
    fill_bucket(node, bucket, {"docs/plan.txt": b"third", "docs/new": b""})
    console.visit(f"/buckets/{bucket}/snapshots")
    page.get_by_role("link", name="before").click()
    expect(page.get_by_text("This is a read-only snapshot")).to_be_visible()
    page.get_by_role("link", name="docs").click()
    expect(page.get_by_role("link", name="plan.txt")).to_be_visible()
    console.check("snapshot-browse")
    archive = download(page, lambda: console.press("Download as ZIP"))
    with zipfile.ZipFile(archive) as opened:
        assert [opened.read(name) for name in opened.namelist()] == [b"second"]

    page.get_by_role("button", name="Actions for plan.txt").click()
    expect(page.get_by_role("menuitem")).to_have_text(["Details", "Download", "Restore"])
    page.get_by_role("menuitem", name="Details").click()
    details = page.get_by_role("dialog")
    expect(details).to_contain_text("second")
    console.check("snapshot-details")
    assert download(page, lambda: console.press("Download")).read_bytes() == b"second"
    details.get_by_role("radio", name="Tags").check()
    expect(details.get_by_role("definition")).to_have_text(["ann"])
    details.get_by_role("radio", name="Versions").check()
    details.get_by_role("button", name="Actions for the version").nth(1).click()
    expect(page.get_by_role("menuitem")).to_have_text(["Download"])
    assert download(page, page.get_by_role("menuitem").click).read_bytes() == b"first"
    expect(details.get_by_role("button", name="Restore")).to_have_count(1)
    submit(console, "Close")

    page.get_by_label("Select all").check()
    for label in ("Upload", "Delete", "Move", "Share"):
        expect(page.get_by_role("button", name=label)).to_have_count(0)
    console.visit(f"/objects/{take(node, bucket, 'later')}?find=NEW&below=1")
    expect(page.get_by_role("link", name="docs/new")).to_be_visible()


def test_a_file_and_a_directory_are_restored_as_their_dialogs_show(console, page, node):
    old = {"d/changed": b"1", "d/deleted": b"2", "note": b"3", "note.bak": b"4"}
    fill_bucket(node, "work", old)
    name = take(node, "work")
    fill_bucket(node, "work", dict.fromkeys(("d/changed", "d/new", "note", "note.bak"), b"x"))
    send_s3(node.state, "DELETE", "work", "d/deleted")
    console.visit(f"/objects/{name}")

    page.get_by_role("button", name="Actions for note", exact=True).click()
    page.get_by_role("menuitem", name="Restore").click()
    expect(listed(page, "Changes")).to_have_text(["note: restore"])
    console.check("snapshot-restore-file")
    press_through(console, "Restore", "Done")
    expected = {"d/changed": b"x", "d/new": b"x", "note": b"3", "note.bak": b"x"}
    assert contents(node, "work") == expected

    choose(page, "d", "Restore")
    console.check("snapshot-restore-directory")
    press_through(console, "Show the plan")
    expect(listed(page, "Changes")).to_have_text(["changed: restore", "deleted: restore"])
    expect(page.get_by_role("dialog")).to_contain_text("Objects with new names are kept")
    press_through(console, "Restore", "Done")
    expected |= {"d/changed": b"1", "d/deleted": b"2"}
    assert contents(node, "work") == expected

    choose(page, "d", "Restore")
    page.get_by_label("Delete the objects that were added since").check()
    press_through(console, "Show the plan")
    expect(listed(page, "Changes")).to_have_text(["new: delete"])
    press_through(console, "Restore")
    assert contents(node, "work") == old | {"note.bak": b"x"}
    press_through(console, "Undo…", "Show the plan", "Undo", "Done")
    assert contents(node, "work") == expected
    console.visit("/buckets/work/snapshots")
    console.check("snapshots-list")


def test_a_schedule_asks_before_it_removes_snapshots(console, page, node):
    def change(scope, values):
        console.press("Change")
        page.get_by_role("menuitem", name=scope).click()
        if scope == "For this bucket":
            page.get_by_label("Follow the schedule for all buckets").set_checked(not values)
        fill_form(page, values)

    def expect_schedule(text):
        expect(page.locator(".stat", has_text="Schedule")).to_contain_text(text)

    fill_bucket(node, "planned", {})
    console.visit("/buckets/planned/snapshots")
    change("For this bucket", {"Days": "7", "Weeks": "4"})
    console.check("snapshots-schedule")
    submit(console, "Save")
    expect_schedule("7 daily, 4 weekly")
    block_until(lambda: names_of(node, "planned"))

    change("For this bucket", {"Days": "1"})
    console.press("Save")
    expect(page.get_by_role("dialog", name="Remove older snapshots?")).to_be_visible()
    submit(console, "Cancel")
    assert snapshots_of(node, "planned").schedule == api.SnapshotSchedule(0, 7, 4)

    change("For this bucket", {})
    submit(console, "Save")
    expect_schedule("follows the schedule for all buckets")
    change("For all buckets", {"Hours": "2"})  # the snapshots of the former schedule are affected
    console.press("Save")
    press_through(console, "Save and remove")
    expect_schedule("2 hourly")
    send_request(node.state, api.SetSnapshotSchedule("", None))


@pytest.mark.parametrize("user", ["", "owner"])
def test_a_bucket_with_snapshots_is_not_emptied_for_its_deletion(console, node, user):
    bucket = f"guarded{user}"
    fill_bucket(node, bucket, {"k": b"data"})
    if user:
        sign_in_with_policy(console, node, user, ("s3:*", "*"))
    else:
        console.sign_in(node)
    page = console.page
    console.visit(f"/buckets/{bucket}/settings")
    console.press("Delete bucket")
    page.get_by_label("Delete all objects").check()
    expect(amounts(page).first).to_contain_text("1 object")
    fill_form(page, {"Type the name of the bucket to confirm": bucket})
    take(node, bucket)
    console.press("Delete bucket")
    expect(alert(page)).to_contain_text("an administrator must first remove")
    assert contents(node, bucket) == {"k": b"data"}
    for name in names_of(node, bucket):
        send_request(node.state, api.RemoveSnapshot(bucket, name))
    submit(console, "Delete bucket")
    expect(page.get_by_text(f"The bucket {bucket} is deleted")).to_be_visible()


def test_the_dialogs_of_deletions_know_of_snapshots(console, page, node):
    fill_bucket(node, "honest", {"k": b"data"})
    take(node, "honest")
    console.visit("/objects/honest")
    choose(page, "k", "Delete")
    expect(page.get_by_role("dialog")).to_contain_text("cannot be undone, except from a snapshot.")
    console.visit("/buckets/honest/settings")
    console.press("Delete bucket")
    expect(page.get_by_role("dialog", name="honest cannot be deleted")).to_be_visible()
    console.check("snapshots-block-deletion")


def test_users_learn_which_permission_they_lack(console, node):
    fill_bucket(node, "team", {"k": b"data"})
    name = take(node, "team")
    page = console.page
    sign_in_with_policy(console, node, "ann", ("s3:*", "*"))
    console.visit("/buckets/team/snapshots")
    expect(page.get_by_role("main")).to_contain_text("admin:ListSnapshots")
    console.visit(f"/objects/{name}")
    expect(page.get_by_role("main")).to_contain_text("admin:ReadSnapshot")
    console.check("snapshot-denied")

    page.context.clear_cookies()
    page.reload()
    sign_in_with_policy(console, node, "reader", (["s3:*", "admin:ReadSnapshot"], "*"))
    console.visit(f"/objects/{name}")
    expect(page.get_by_text("This is a read-only snapshot")).to_be_visible()
    page.get_by_role("button", name="Actions for k").click()
    expect(page.get_by_role("menuitem")).to_have_text(["Details", "Download"])


def test_a_store_of_the_last_release_is_told_to_upgrade(console, tmp_path, monkeypatch):
    monkeypatch.setenv("STORECTL_ADMIN_LISTEN", "127.0.0.1:0")
    with running_frozen_store(tmp_path, "release-7a7e0200") as node:
        console.sign_in(node)
        page = console.page
        console.visit("/buckets/plain/snapshots")
        expect(page.get_by_role("main")).to_contain_text("run storectl cluster upgrade")
        expect(page.get_by_role("button", name="Take a snapshot")).to_have_count(0)
        console.visit("/objects/plain")
        open_rewind(console)
        text_output(node, "cluster", "upgrade", "--yes")
        submit(console, "Cancel")
        console.visit("/buckets/plain/snapshots")
        expect(page.get_by_role("button", name="Take a snapshot")).to_be_visible()

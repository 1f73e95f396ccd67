"""No upload, deletion or rename destroys an object or a version that the console has not shown."""

import pytest
from playwright.sync_api import expect

from cli.s3_client import send_s3
from tests.e2e.console.steps import (
    VERSIONING,
    choose,
    contents,
    fill_bucket,
    read,
    sign_in_with_policy,
    submit,
    upload,
)

pytestmark = [pytest.mark.e2e, pytest.mark.long]
OLD_VERSION = "would destroy an old version"
SMALL_AND_LARGE = pytest.mark.parametrize("size", [3, 17 << 20])


def fill_suspended(node, bucket, *, overwritten=(), deleted=()):
    """Creates a bucket with suspended versioning, in which these keys have an old version "null"."""
    fill_bucket(node, bucket, dict.fromkeys([*overwritten, *deleted], b"original"))
    send_s3(node.state, "PUT", bucket, query={"versioning": ""}, body=VERSIONING)
    for key in overwritten:
        send_s3(node.state, "PUT", bucket, key, body=b"newer")
    for key in deleted:
        send_s3(node.state, "DELETE", bucket, key)
    suspended = VERSIONING.replace(b"Enabled", b"Suspended")
    send_s3(node.state, "PUT", bucket, query={"versioning": ""}, body=suspended)


def null_version(node, bucket, key):
    return read(node, bucket, key, versionId="null").body


def test_a_deletion_spares_an_old_null_version_unless_all_versions_are_chosen(console, page, node):
    fill_suspended(node, "deleting", overwritten=["a", "dir/b"])
    fill_bucket(node, "deleting", {"dir/plain": b"plain"})
    console.visit("/objects/deleting")
    page.get_by_role("checkbox", name="Select all").check()
    console.press("Delete")
    expect(page.get_by_role("dialog")).to_contain_text("Versioning is suspended")
    console.press("Delete")
    expect(page.get_by_role("alert")).to_contain_text("2 objects could not be deleted")
    expect(page.get_by_role("alert")).to_contain_text(OLD_VERSION)
    assert contents(node, "deleting") == {"a": b"newer", "dir/b": b"newer"}
    assert [null_version(node, "deleting", key) for key in ("a", "dir/b")] == [b"original"] * 2
    page.get_by_label("Delete all versions, too").check()
    submit(console, "Delete")
    assert not list(read(node, "deleting", versions="").xml().iter("Key"))


@SMALL_AND_LARGE
def test_an_upload_spares_an_old_null_version(console, page, node, size):
    bucket = f"uploading-{size}"
    fill_suspended(node, bucket, overwritten=["a"], deleted=["b"])
    console.visit(f"/objects/{bucket}")
    upload(console, {"a": b"mine", "b": bytes(size), "c": b"mine"})
    expect(page.get_by_role("heading", name="1 file uploaded, 2 failed")).to_be_visible()
    expect(page.get_by_text(OLD_VERSION)).to_have_count(2)
    assert contents(node, bucket) == {"a": b"newer", "c": b"mine"}
    send_s3(node.state, "PUT", bucket, query={"versioning": ""}, body=VERSIONING)
    console.press("Retry all")
    console.press("Replace a")
    expect(page.get_by_role("heading", name="3 files uploaded")).to_be_visible()
    assert [null_version(node, bucket, key) for key in "ab"] == [b"original"] * 2


def test_a_new_directory_spares_an_old_null_version(console, page, node):
    fill_suspended(node, "creating", deleted=["odd/"])
    console.visit("/objects/creating")
    console.press("More actions for this directory")
    page.get_by_role("menuitem", name="New directory").click()
    page.get_by_role("dialog").get_by_label("Name").fill("odd")
    console.press("Create")
    expect(page.get_by_role("alert")).to_contain_text(OLD_VERSION)
    assert null_version(node, "creating", "odd/") == b"original"


@SMALL_AND_LARGE
def test_replace_spares_what_was_written_after_the_question(console, page, node, size):
    bucket = f"replacing-{size}"
    fill_bucket(node, bucket, {"a": b"old", "b": b"old"})
    console.visit(f"/objects/{bucket}")
    upload(console, {"a": bytes(size), "b": b"mine"})
    expect(page.get_by_role("heading", name="2 not replaced")).to_be_visible()
    send_s3(node.state, "PUT", bucket, "a", body=b"theirs")
    send_s3(node.state, "DELETE", bucket, "b")
    console.press("Replace all")
    expect(page.get_by_role("heading", name="1 file uploaded, 1 not replaced")).to_be_visible()
    expect(page.get_by_role("list", name="Files")).to_contain_text("has changed meanwhile")
    assert contents(node, bucket) == {"a": b"theirs", "b": b"mine"}
    console.press("Replace a")
    expect(page.get_by_role("heading", name="2 files uploaded")).to_be_visible()
    assert read(node, bucket, "a").body == bytes(size)


def test_a_user_who_cannot_check_what_would_be_lost_is_told_so(console, node):
    fill_bucket(node, "blind", {"a": b"old"})
    fill_suspended(node, "blind-paused", deleted=["a"])
    actions = ["s3:ListBucket", "s3:GetBucketVersioning", "s3:PutObject"]
    sign_in_with_policy(console, node, "courier", (actions, "arn:aws:s3:::blind*"))
    for bucket, reason in ("blind", "cannot be read"), ("blind-paused", "s3:GetObjectVersion"):
        console.visit(f"/objects/{bucket}")
        upload(console, {"a": b"mine"})
        expect(console.page.get_by_role("list", name="Files")).to_contain_text(reason)
    assert contents(node, "blind") == {"a": b"old"}
    assert null_version(node, "blind-paused", "a") == b"original"


def test_a_rename_replaces_only_the_object_that_it_has_shown(console, page, node):
    fill_bucket(node, "renaming", {"a": b"mine"})
    console.visit("/objects/renaming")
    choose(page, "a", "Rename")
    page.get_by_label("New name").fill("b")
    page.get_by_label("Replace objects").check()
    expect(page.get_by_role("dialog")).to_contain_text("No object to replace")
    send_s3(node.state, "PUT", "renaming", "b", body=b"theirs")
    console.press("Rename")
    expect(page.get_by_role("alert")).to_contain_text("1 object could not be renamed")
    assert contents(node, "renaming") == {"a": b"mine", "b": b"theirs"}
    expect(page.get_by_role("list", name="To be replaced")).to_have_text("renaming/b")
    console.check("to-be-replaced")
    submit(console, "Rename")
    assert contents(node, "renaming") == {"b": b"mine"}

"""A dialog lists what it will delete, move or replace, and takes nothing else."""

import base64
import hashlib
import random
from concurrent.futures import ThreadPoolExecutor

import pytest
from playwright.sync_api import expect

from cli.s3_client import send_s3
from tests.e2e.console.steps import (
    S3,
    VERSIONING,
    amounts,
    choose,
    contents,
    fill_bucket,
    fill_form,
    intercept,
    left_out,
    lose_the_answer,
    read,
    reload_despite_question,
    sign_in_with_policy,
    submit,
)

pytestmark = [pytest.mark.e2e, pytest.mark.long]
SUSPENDED = VERSIONING.replace(b"Enabled", b"Suspended")


def set_versioning(node, bucket, document):
    send_s3(node.state, "PUT", bucket, query={"versioning": ""}, body=document)


def put_in_parts(node, bucket, key, data):
    created = send_s3(node.state, "POST", bucket, key, query={"uploads": ""})
    upload = {"uploadId": created.xml().findtext("UploadId")}
    part = send_s3(node.state, "PUT", bucket, key, query=upload | {"partNumber": "1"}, body=data)
    listed = f"<Part><PartNumber>1</PartNumber><ETag>{part.headers['etag']}</ETag></Part>"
    body = f"<CompleteMultipartUpload>{listed}</CompleteMultipartUpload>".encode()
    send_s3(node.state, "POST", bucket, key, query=upload, body=body)


def open_rename(console, name, new_name):
    choose(console.page, name, "Rename")
    fill_form(console.page, {"New name": new_name})


def test_the_deletion_of_a_directory_spares_what_was_written_after_the_count(console, page, node):
    fill_bucket(node, "busy", dict.fromkeys(["d/a", "d/b", "d/\x01", "d/\x02"], b"old"))
    console.visit("/objects/busy")
    choose(page, "d", "Delete")
    expect(amounts(page)).to_have_text(["To be deleted: 4 objects (12 B)"])
    newer = dict.fromkeys(["d/b", "d/\x02", "d/added"], b"new")
    fill_bucket(node, "busy", newer)
    for _ in range(2):
        console.press("Delete")
        expect(page.get_by_role("alert")).to_contain_text("2 objects could not be deleted")
        assert contents(node, "busy") == newer
    page.get_by_text("Show the list").click()
    expect(page.get_by_role("list", name="All keys").get_by_role("listitem")).to_have_count(4)
    console.check("delete-list")
    submit(console, "Cancel")
    expect(page.locator(".toast")).to_have_text("Deleted 2 objects.")


def test_a_deletion_of_all_versions_reports_what_it_has_announced(console, page, node):
    fill_bucket(node, "layered", {"d/a": b"null", "d/b": b"null"})
    set_versioning(node, "layered", VERSIONING)
    fill_bucket(node, "layered", {"d/a": b"1", "d/c": b"1"})
    send_s3(node.state, "DELETE", "layered", "d/b")
    console.visit("/objects/layered")
    choose(page, "d", "Delete")
    page.get_by_label("Delete all versions").check()
    expect(amounts(page)).to_contain_text(["2 objects", "2 old versions", "1 delete marker"])
    fill_bucket(node, "layered", {"d/c": b"newer"})
    submit(console, "Delete")
    report = "Deleted 2 objects, 2 old versions and 1 delete marker."
    expect(page.locator(".toast")).to_have_text(report)
    assert [key.text for key in read(node, "layered", versions="").xml().iter("Key")] == ["d/c"]
    assert contents(node, "layered") == {"d/c": b"newer"}


def test_a_null_version_that_was_written_after_the_count_is_spared(console, page, node):
    fill_bucket(node, "nulls", {"d/current": b"null", "d/old": b"null"})
    set_versioning(node, "nulls", VERSIONING)
    fill_bucket(node, "nulls", {"d/old": b"1"})
    set_versioning(node, "nulls", SUSPENDED)
    for key in "d/marker", "d/unchanged":
        send_s3(node.state, "DELETE", "nulls", key)
    console.visit("/objects/nulls")
    choose(page, "d", "Delete")
    page.get_by_label("Delete all versions").check()
    expect(amounts(page)).to_contain_text(["2 objects", "1 old version"])
    newer = dict.fromkeys(["d/current", "d/marker", "d/old"], b"newer")
    fill_bucket(node, "nulls", newer)
    console.press("Delete")
    expect(page.get_by_role("alert")).to_contain_text("3 versions could not be deleted")
    assert [key.text for key in read(node, "nulls", versions="").xml().iter("Key")] == [*newer]
    assert contents(node, "nulls") == newer


def test_a_bucket_is_kept_with_what_was_written_after_the_count(console, page, node):
    fill_bucket(node, "living", {"old": b"1"})
    send_s3(node.state, "POST", "living", "begun", query={"uploads": ""})
    console.visit("/buckets")
    choose(page, "living", "Delete")
    page.get_by_label("Type the name").fill("living")
    page.get_by_label("Delete all objects").check()
    expect(amounts(page)).to_contain_text(["1 object", "1 incomplete upload"])
    fill_bucket(node, "living", {"new": b"2"})
    send_s3(node.state, "POST", "living", "later", query={"uploads": ""})
    console.press("Delete bucket")
    expect(page.get_by_role("alert")).to_contain_text("The bucket is kept")
    assert contents(node, "living") == {"new": b"2"}
    assert [key.text for key in read(node, "living", uploads="").xml().iter("Key")] == ["later"]


def test_a_user_who_may_not_read_is_told_why_a_deletion_is_denied(console, node):
    fill_bucket(node, "unread", {"a": b"1"})
    actions = ["s3:ListBucket", "s3:DeleteObject"]
    sign_in_with_policy(console, node, "janitor", (actions, "arn:aws:s3:::unread*"))
    console.visit("/objects/unread")
    choose(console.page, "a", "Delete")
    console.press("Delete")
    expect(console.page.get_by_role("alert")).to_contain_text("needs the permission to read it")
    expect(console.page.get_by_role("alert")).to_contain_text("The request id is")


def test_a_list_has_several_pages_and_one_that_is_too_long_is_refused(console, page, node):
    def put(number):
        send_s3(node.state, "PUT", "endless", f"d/{number:04}")

    def repeat_the_first_page(route):
        route.continue_(url=route.request.url.replace("continuation-token=", "x-id="))

    fill_bucket(node, "endless", {})
    with ThreadPoolExecutor(8) as threads:
        list(threads.map(put, range(1001)))
    console.visit("/objects/endless")
    page.route(f"{S3}continuation-token=*", repeat_the_first_page)
    choose(page, "d", "Delete")
    dialog = page.get_by_role("dialog")
    expect(dialog).to_contain_text("at most 100,000 objects and versions at a time. Delete the")
    expect(dialog.get_by_role("button", name="Delete")).to_be_disabled()
    console.check("delete-too-many")
    submit(console, "Cancel")
    page.unroute_all()
    choose(page, "d", "Delete")
    submit(console, "Delete")
    expect(page.locator(".toast")).to_have_text("Deleted 1,001 objects.")
    assert contents(node, "endless") == {}


def test_the_rename_of_a_directory_takes_and_replaces_only_what_it_has_listed(console, page, node):
    sources = {f"a/{name}": b"mine" for name in ("changed", "free", "late", "retaken", "taken")}
    fill_bucket(node, "merged", sources | {"b/retaken": b"1", "b/taken": b"2", "b/other": b"3"})
    console.visit("/objects/merged")
    open_rename(console, "a", "b")
    page.get_by_label("Replace objects").check()
    replaced = page.get_by_role("list", name="To be replaced").get_by_role("listitem")
    expect(replaced).to_have_text(["merged/b/retaken", "merged/b/taken"])
    console.check("replaced-in-directory")
    newer = dict.fromkeys(["a/added", "a/changed", "b/late", "b/retaken"], b"newer")
    fill_bucket(node, "merged", newer)
    console.press("Rename")
    page.get_by_role("button", name="Merge").click()
    expect(left_out(page)).to_have_count(3)
    mine = dict.fromkeys(["a/late", "a/retaken", "b/free", "b/taken"], b"mine")
    assert contents(node, "merged") == newer | mine | {"b/other": b"3"}


def test_a_rename_that_a_reload_has_stopped_continues_without_replacing(console, page, node):
    data = random.Random(1).randbytes(9 << 20)
    fill_bucket(node, "reloaded", {"old/plain": b"1"})
    put_in_parts(node, "reloaded", "old/parts", data)
    console.visit("/objects/reloaded")
    page.route(S3, lambda route: route.request.method == "DELETE" or route.fallback())
    open_rename(console, "old", "new")
    with page.expect_request(lambda sent: sent.method == "DELETE" and "parts" in sent.url):
        console.press("Rename")
    reload_despite_question(page)
    notice = "The rename of reloaded/old/ to reloaded/new/ has stopped halfway"
    expect(page.locator(".toast.warning")).to_contain_text(notice)
    console.save_picture("rename-reloaded")
    page.unroute_all()
    assert {"old/parts", "new/parts"} <= contents(node, "reloaded").keys()
    open_rename(console, "old", "new")
    console.press("Rename")
    page.get_by_role("button", name="Merge").click()
    expect(page.locator(".toast.ok")).to_have_text("Renamed 2 objects.")
    assert contents(node, "reloaded") == {"new/parts": data, "new/plain": b"1"}


def test_the_rename_of_an_object_in_parts_continues_after_a_cut(console, page, node):
    def cut(route):
        page.route(S3, lambda later: later.abort())
        lose_the_answer(route)

    fill_bucket(node, "cut", {})
    put_in_parts(node, "cut", "old", b"data")
    console.visit("/objects/cut")
    intercept(page, "PUT", "new", cut)
    open_rename(console, "old", "new")
    console.press("Rename")
    expect(page.get_by_role("alert")).to_contain_text("Choose Rename again")
    page.unroute_all()
    submit(console, "Rename")
    assert contents(node, "cut") == {"new": b"data"}


def test_an_object_that_only_resembles_a_copy_is_not_taken_for_one(console, page, node):
    data = bytes(9 << 20)
    fill_bucket(node, "alike", {"b/data": data[:-1] + b"x", "b/meta": b"1", "b/tags": b"1"})
    put_in_parts(node, "alike", "a/data", data)
    fill_bucket(node, "alike", {"a/meta": b"1"}, **{"x-amz-meta-owner": "ann"})
    fill_bucket(node, "alike", {"a/tags": b"1"}, **{"x-amz-tagging": "a=b"})
    before = contents(node, "alike")
    console.visit("/objects/alike")
    open_rename(console, "a", "b")
    console.press("Rename")
    page.get_by_role("button", name="Merge").click()
    expect(left_out(page)).to_contain_text(["The new name is taken"] * 3)
    assert contents(node, "alike") == before


def test_an_object_is_not_its_own_copy_under_another_spelling_of_its_bucket(console, page, node):
    fill_bucket(node, "itself", {"a": b"1"})
    console.visit("/objects/itself")
    for bucket in "itself/", "/itself", "ITSELF", " itself ":
        choose(page, "a", "Move")
        fill_form(page, {"To the bucket": bucket})
        console.press("Move")
        expect(page.get_by_role("alert")).not_to_be_empty()
        assert contents(node, "itself") == {"a": b"1"}
        submit(console, "Cancel")


def test_a_deletion_takes_an_undecryptable_object_and_revives_no_locked_one(console, page, node):
    key = bytes(32)
    customer = "x-amz-server-side-encryption-customer"
    secret = {
        f"{customer}-algorithm": "AES256",
        f"{customer}-key": base64.b64encode(key).decode(),
        f"{customer}-key-md5": base64.b64encode(hashlib.md5(key).digest()).decode(),
    }
    send_s3(node.state, "PUT", "guarded", headers={"x-amz-bucket-object-lock-enabled": "true"})
    fill_bucket(node, "guarded", {"d/secret": b"1"}, **secret)
    fill_bucket(node, "guarded", {"d/held": b"2"}, **{"x-amz-object-lock-legal-hold": "ON"})
    console.visit("/objects/guarded")
    choose(page, "d", "Delete")
    submit(console, "Delete")
    assert contents(node, "guarded") == {}
    console.visit("/objects/guarded?deleted=1")
    choose(page, "d", "Delete")
    page.get_by_label("Delete all versions").check()
    console.press("Delete")
    expect(page.get_by_role("alert")).to_contain_text("2 versions could not be deleted. d/held")
    assert contents(node, "guarded") == {}

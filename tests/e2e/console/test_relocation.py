"""Sorting, renaming, moving and copying objects in the browser, also when something goes wrong."""

import random
from concurrent.futures import ThreadPoolExecutor

import pytest
from playwright.sync_api import expect

from cli.client import send_request
from cli.s3_client import send_s3
from cluster.admin.api.buckets import SetBucketDedup, SetBucketQuota
from tests.e2e.console.steps import (
    S3,
    VERSIONING,
    choose,
    contents,
    fill_bucket,
    fill_form,
    intercept,
    left_out,
    lose_the_answer,
    read,
    sign_in_with_policy,
    submit,
    upload,
)
from tests.support.console.driver import PHONE
from tests.support.e2e.callers import CONSOLE
from tests.support.waiting import block_until

pytestmark = [pytest.mark.e2e, pytest.mark.long]
PROPERTIES = {
    "content-type": "text/csv",
    "cache-control": "max-age=60",
    "x-amz-meta-colour": "blue",
    "x-amz-website-redirect-location": "/elsewhere",
}


def rename(console, name, new_name):
    choose(console.page, name, "Rename")
    console.page.get_by_label("New name").fill(new_name)
    console.press("Rename")


def merge_question(page):
    return page.get_by_role("dialog", name="Merge the directories?")


def merge(console):
    expect(merge_question(console.page)).to_be_visible()
    submit(console, "Merge")


def stored_headers(answer):
    return {(name.removeprefix("x-stored-"), value) for name, value in answer.headers.items()}


def versions(node, bucket):
    """Returns the key and the data of each version."""
    named = [
        (one.findtext("Key"), one.findtext("VersionId"))
        for one in read(node, bucket, versions="").xml().iter("Version")
    ]
    return [(key, read(node, bucket, key, versionId=version).body) for key, version in named]


def test_a_directory_is_sorted_across_its_pages(console, page, node):
    sizes = {f"{number:03}": (number * 7) % 103 for number in range(103)}
    fill_bucket(node, "sorted", {"dir/a": b"", "dir/b": b"12"})
    for key, size in sizes.items():
        send_s3(node.state, "PUT", "sorted", key, body=bytes(size))

    def write_newest():  # listings have whole seconds
        send_s3(node.state, "PUT", "sorted", "050", body=bytes(sizes["050"]))
        times = {read(node, "sorted", key).headers["last-modified"] for key in ("050", "102")}
        return len(times) == 2

    block_until(write_newest)
    largest = ["dir (directory)", *sorted(sizes, key=sizes.get, reverse=True)]
    entries = page.locator("a.entry")
    console.visit("/objects/sorted")
    console.press("Size")
    expect(entries).to_have_text(largest[:100])
    expect(page.locator("[aria-sort=descending] button")).to_be_focused()
    console.press("Next")
    expect(entries).to_have_text(largest[100:])
    console.press("Size")
    expect(entries.nth(1)).to_have_text(largest[-1])
    console.press("Modified")
    expect(entries.nth(1)).to_have_text("050")
    console.press("Name")
    expect(entries.first).to_have_text("000")
    console.press("Name")
    expect(entries.nth(1)).to_have_text("102")

    page.reload()
    page.get_by_role("link", name="dir (directory)").click()
    expect(entries).to_have_text(["b", "a"])
    page.get_by_role("checkbox", name="Select all").check()
    console.check("sorted")
    page.set_viewport_size(PHONE)
    console.press("Sort")
    page.get_by_role("menuitem", name="Smallest first").click()
    expect(entries).to_have_text(["a", "b"])


def test_a_directory_that_is_too_large_to_sort_says_so(console, page, node):
    def put(number):
        send_s3(node.state, "PUT", "crowded", f"{number:05}")

    fill_bucket(node, "crowded", {})
    with ThreadPoolExecutor(8) as threads:
        list(threads.map(put, range(10_000)))
    note = page.get_by_text("Only the first 10,000 names of this directory are sorted.")
    console.visit("/objects/crowded?sort=-name")
    expect(page.locator("a.entry").first).to_have_text("09999")
    expect(note).to_have_count(0)
    put(10_000)
    page.reload()
    expect(note).to_be_visible()


def test_a_selection_is_copied_and_moved_with_its_properties(console, page, node):
    names = "a+b %41?.csv", "tree/", "tree/..//\x01\r\né", "tree/deep/leaf"
    objects = {f"in/{name}": name.encode() for name in names}
    encrypted = PROPERTIES | {"x-amz-server-side-encryption": "AES256"}
    fill_bucket(node, "from", objects | {"in/tree2": b""}, **encrypted, **{"x-amz-tagging": "a=b"})
    fill_bucket(node, "into", {})
    console.visit("/objects/from?prefix=in/")
    for name in "a+b %41?.csv", "tree":
        page.get_by_role("checkbox", name=f"Select {name}", exact=True).check()
    console.press("Copy")
    fill_form(page, {"To the bucket": "missing", "To the directory": "/"})
    console.press("Copy")
    expect(page.get_by_role("alert")).to_contain_text("This bucket does not exist")
    fill_form(page, {"To the bucket": "into"})
    submit(console, "Copy")
    assert contents(node, "into") == {name: name.encode() for name in names}
    assert contents(node, "from") == objects | {"in/tree2": b""}

    console.press("Move")
    fill_form(page, {"To the directory": "out/2026"})
    console.check("move")
    submit(console, "Move")
    expect(page.locator("a.entry")).to_have_text(["tree2"])
    moved = {f"out/2026/{name}": name.encode() for name in names}
    assert contents(node, "from") == moved | {"in/tree2": b""}
    for key in moved:
        assert encrypted.items() <= stored_headers(read(node, "from", key))
        assert b"<Key>a</Key><Value>b</Value>" in read(node, "from", key, tagging="").body


def test_a_name_that_is_taken_is_replaced_only_on_request(console, page, node):
    objects = {"a/1": b"a1", "a/2": b"a2", "b/2": b"b2"}
    fill_bucket(node, "clash", objects)
    console.visit("/objects/clash")
    rename(console, "a", "b")
    expect(merge_question(page)).to_contain_text("clash/b/")
    console.check("merge")
    submit(console, "Cancel")
    expect(page.get_by_role("alert")).to_contain_text("Nothing was done")
    assert contents(node, "clash") == objects
    console.press("Rename")
    merge(console)
    expect(page.get_by_role("alert")).to_have_text(
        "Renamed 1 object. 1 object could not be renamed."
    )
    assert contents(node, "clash") == {"b/1": b"a1", "a/2": b"a2", "b/2": b"b2"}
    console.check("name-clash")
    page.get_by_label("New name").fill("c")
    console.press("Rename")
    expect(page.get_by_role("alert")).to_contain_text("at the former destination already")
    page.get_by_label("New name").fill("b")
    page.get_by_label("Replace objects").check()
    submit(console, "Rename")
    assert contents(node, "clash") == {"b/1": b"a1", "b/2": b"a2"}


def test_a_destination_that_overlaps_the_source_is_refused(console, page, node):
    objects = {"a/a/x": b"1", "a/a/a/x": b"2"}
    fill_bucket(node, "nested", objects)
    console.visit("/objects/nested?prefix=a/")
    choose(page, "a", "Move")
    page.get_by_label("Replace objects").check()
    for directory, problem in [
        ("a/", "Choose another name"),
        ("a/a/", "a/a/a/ overlaps the source"),
        ("", "destination a/ overlaps the source"),
        ("../up", "would be ordinary names"),
    ]:
        fill_form(page, {"To the directory": directory})
        console.press("Move")
        expect(page.get_by_role("alert")).to_contain_text(problem)
    assert contents(node, "nested") == objects


@pytest.mark.parametrize("fault", ["copy", "false-success", "deletion"])
def test_a_move_that_fails_half_way_loses_nothing_and_continues(console, page, node, fault):
    objects = {f"old/{number:02}": b"%d" % number for number in range(20)}
    fill_bucket(node, fault, objects)
    console.visit(f"/objects/{fault}")
    faults = {
        "copy": ("PUT", "new/08", lambda route: route.abort()),
        "false-success": ("PUT", "new/08", lambda route: route.fulfill(body="<Error/>")),
        "deletion": ("DELETE", "old/08", lambda route: route.abort()),
    }
    intercept(page, *faults[fault])
    rename(console, "old", "new")
    expect(page.get_by_role("alert")).to_contain_text("Choose Rename again to continue")
    found = contents(node, fault)
    assert {"new/00", "old/08"} <= found.keys()
    assert set(found.values()) == set(objects.values())
    console.save_picture(f"half-way-{fault}")
    submit(console, "Rename")
    assert contents(node, fault) == {f"new/{key[4:]}": data for key, data in objects.items()}


@pytest.mark.parametrize("is_cut_off", [False, True])
@pytest.mark.parametrize(("method", "key"), [("PUT", "new"), ("DELETE", "old")])
def test_a_rename_whose_answer_is_lost_ends_as_done(console, page, node, method, key, is_cut_off):
    def lose(route):
        if is_cut_off:
            page.route(S3, lambda later: later.abort())
        lose_the_answer(route)

    bucket = f"unanswered-{key}-{is_cut_off:d}"
    fill_bucket(node, bucket, {"old": b"data"})
    console.visit(f"/objects/{bucket}")
    intercept(page, method, key, lose)
    rename(console, "old", "new")
    if is_cut_off:
        expect(page.get_by_role("alert")).to_contain_text("Choose Rename again")
        page.unroute_all()
        console.press("Rename")
    expect(page.locator(".toast.ok")).to_have_text("Renamed 1 object.")
    assert contents(node, bucket) == {"new": b"data"}


def test_another_object_is_not_taken_for_a_copy_whose_answer_is_lost(console, page, node):
    def write_instead(route):
        send_s3(node.state, "PUT", "doubtful", "new", body=b"ours")
        route.abort()

    fill_bucket(node, "doubtful", {"old": b"mine"})
    console.visit("/objects/doubtful")
    intercept(page, "PUT", "new", write_instead)
    rename(console, "old", "new")
    expect(page.get_by_role("alert")).to_contain_text("Choose Rename again")
    console.press("Rename")
    expect(left_out(page)).to_have_text(["old: The new name is taken."])
    assert contents(node, "doubtful") == {"old": b"mine", "new": b"ours"}


@pytest.mark.parametrize("size", [3, 17 << 20])
def test_an_upload_whose_answer_is_lost_ends_as_done(console, page, node, size):
    def write_instead(route):
        send_s3(node.state, "PUT", bucket, "theirs", body=b"our")
        route.abort()

    def lose_the_completion(route):
        if route.request.method != "POST":
            return route.fallback()
        page.unroute(f"{S3}uploadId=*")
        return lose_the_answer(route)

    bucket, data = f"uploaded-{size}", random.Random(1).randbytes(size)
    fill_bucket(node, bucket, {})
    console.visit(f"/objects/{bucket}")
    intercept(page, "PUT", "theirs", write_instead)
    if size > 16 << 20:
        page.route(f"{S3}uploadId=*", lose_the_completion)
    else:
        intercept(page, "PUT", "mine", lose_the_answer)
    upload(console, {"mine": data, "theirs": b"new"})
    expect(page.get_by_role("heading", name="1 file uploaded, 1 not replaced")).to_be_visible()
    assert contents(node, bucket) == {"mine": data, "theirs": b"our"}


def test_an_upload_that_cannot_be_checked_is_not_reported_as_refused(console, node):
    page = console.page
    fill_bucket(node, "dropbox", {})
    actions = ["s3:ListBucket", "s3:PutObject"]
    sign_in_with_policy(console, node, "sender", (actions, "arn:aws:s3:::dropbox*"))
    console.visit("/objects/dropbox")
    intercept(page, "PUT", "a", lose_the_answer)
    upload(console, {"a": b"data"})
    expect(page.get_by_role("list", name="Files")).to_contain_text("may have been stored")


def test_a_move_whose_session_ends_says_so_and_can_be_finished(console, page, node):
    def end_the_session(route):
        signed_out = page.request.delete(f"{node.admin_url}/api/v1/session", headers=CONSOLE)
        assert signed_out.ok
        route.continue_()

    objects = {f"old/{number:02}": b"%d" % number for number in range(20)}
    fill_bucket(node, "expired", objects)
    console.visit("/objects/expired")
    intercept(page, "PUT", "new/08", end_the_session)
    rename(console, "old", "new")
    expect(page.locator(".toast.warning")).to_contain_text("The session has ended before the rest")
    found = contents(node, "expired")
    assert set(found.values()) == set(objects.values())
    assert "old/08" in found
    console.submit_password(node.access_key, node.secret_key)
    choose(page, "old", "Rename")
    page.get_by_label("New name").fill("new")
    console.press("Rename")
    merge(console)
    expect(page.get_by_role("dialog")).to_have_count(0)
    assert contents(node, "expired") == {f"new/{key[4:]}": data for key, data in objects.items()}


def test_a_move_that_is_cancelled_or_exceeds_a_quota_loses_nothing(console, page, node):
    objects = {f"old/{number}": b"%d" % number * 1000 for number in range(8)}
    fill_bucket(node, "halted", objects)
    fill_bucket(node, "full", {})
    send_request(node.state, SetBucketQuota("full", bytes=10))
    console.visit("/objects/halted")
    choose(page, "old", "Move")
    fill_form(page, {"To the bucket": "full"})
    console.press("Move")
    expect(page.get_by_role("dialog")).to_contain_text("may hold 10 B,")
    assert contents(node, "halted") == objects

    intercept(page, "PUT", "new/5", lambda _: None)  # it is never answered
    fill_form(page, {"To the bucket": "halted", "New name": "new"})
    console.press("Move")
    expect(page.get_by_text("Moved 7 objects so far")).to_be_visible()
    submit(console, "Cancel")
    expect(page.locator(".toast.warning")).to_have_text("Moved 7 objects.")
    found = contents(node, "halted")
    assert "old/5" in found
    assert sorted(found.values()) == sorted(objects.values())


@pytest.mark.parametrize(("method", "key"), [("PUT", "new"), ("DELETE", "old")])
def test_a_write_during_a_move_is_not_lost(console, page, node, method, key):
    def write_first(route):
        send_s3(node.state, "PUT", bucket, "old", body=b"second")
        route.fallback()

    bucket = f"race-{key}"
    fill_bucket(node, bucket, {"old": b"first"})
    console.visit(f"/objects/{bucket}")
    intercept(page, method, key, write_first)
    rename(console, "old", "new")
    expect(left_out(page)).to_contain_text("It has changed meanwhile")
    console.press("Rename")
    expect(left_out(page)).to_contain_text("It has changed meanwhile")
    assert read(node, bucket, "old").body == b"second"


def test_a_name_that_was_found_is_renamed_in_its_own_directory(console, page, node):
    objects = {"docs/2026/report": b"report", "docs/2026/final": b"old", "final": b"top"}
    fill_bucket(node, "found", objects)
    console.visit("/objects/found?find=docs/2026/")
    choose(page, "docs/2026/report", "Rename")
    page.get_by_label("New name").fill("final")
    expect(page.get_by_role("list", name="Destination")).to_have_text("found/docs/2026/final")
    page.get_by_label("Replace objects").check()
    console.check("rename")
    submit(console, "Rename")
    assert contents(node, "found") == {"docs/2026/final": b"report", "final": b"top"}


def test_locked_objects_and_old_versions_stay_under_the_old_name(console, node):
    send_s3(node.state, "PUT", "vault", headers={"x-amz-bucket-object-lock-enabled": "true"})
    hold = {"x-amz-object-lock-legal-hold": "ON"}
    retention = {
        "x-amz-object-lock-mode": "GOVERNANCE",
        "x-amz-object-lock-retain-until-date": "2100-01-01T00:00:00Z",
    }
    fill_bucket(node, "vault", {"a/free": b"draft", "a/held": b"held"}, **hold)
    fill_bucket(node, "vault", {"a/retained": b"retained"}, **retention)
    fill_bucket(node, "vault", {"a/free": b"final"})
    unaware = ["s3:ListBucket", "s3:GetObject", "s3:PutObject", "s3:DeleteObject"]
    sign_in_with_policy(console, node, "clerk", (unaware, "arn:aws:s3:::vault*"))
    console.visit("/objects/vault")
    rename(console, "a", "b")
    expect(left_out(console.page)).to_contain_text(["It is locked"] * 2)
    console.save_picture("rename-locked")
    assert versions(node, "vault") == [
        ("a/free", b"final"),
        ("a/free", b"draft"),
        ("a/held", b"held"),
        ("a/retained", b"retained"),
        ("b/free", b"final"),
    ]
    assert contents(node, "vault").keys() == {"a/held", "a/retained", "b/free"}


def test_replace_all_covers_only_the_files_that_were_chosen_last(console, page, node):
    def upload_again(bucket, *names):
        fill_bucket(node, bucket, dict.fromkeys(names, b"old"))
        console.visit(f"/objects/{bucket}")
        upload(console, dict.fromkeys(names, b"new"))

    upload_again("first", "a.bin")
    expect(page.get_by_role("heading", name="1 not replaced")).to_be_visible()
    upload_again("second", "a.bin", "b.bin")
    expect(page.get_by_role("heading", name="3 not replaced")).to_be_visible()
    expect(page.get_by_role("list", name="Files")).to_contain_text("first/a.bin")
    console.check("replace-all")
    console.press("Replace all")
    expect(page.get_by_role("heading", name="2 files uploaded, 1 not replaced")).to_be_visible()
    assert contents(node, "first") == {"a.bin": b"old"}
    assert contents(node, "second") == {"a.bin": b"new", "b.bin": b"new"}


def test_a_new_directory_does_not_empty_an_object_with_its_key(console, page, node):
    fill_bucket(node, "slashed", {"odd/": b"data"})
    console.visit("/objects/slashed")
    console.press("More actions for this directory")
    page.get_by_role("menuitem", name="New directory").click()
    fill_form(page, {"Name": "odd"})
    submit(console, "Create")
    assert contents(node, "slashed") == {"odd/": b"data"}


def test_suspended_versioning_does_not_lose_an_old_version(console, page, node):
    fill_bucket(node, "paused", {"a/history": b"oldest", "a/plain": b"plain", "b/gone": b"hidden"})
    send_s3(node.state, "PUT", "paused", query={"versioning": ""}, body=VERSIONING)
    for key in "a/history", "a/gone":
        send_s3(node.state, "PUT", "paused", key, body=b"newer")
    send_s3(node.state, "DELETE", "paused", "b/gone")
    suspended = VERSIONING.replace(b"Enabled", b"Suspended")
    send_s3(node.state, "PUT", "paused", query={"versioning": ""}, body=suspended)
    console.visit("/objects/paused")
    rename(console, "a", "b")
    expect(left_out(page)).to_contain_text(["would destroy an old version"] * 2)
    kept = {("a/history", b"oldest"), ("b/gone", b"hidden"), ("b/plain", b"plain")}
    assert kept <= set(versions(node, "paused"))


def test_a_user_moves_only_what_its_policies_allow(console, node):
    objects = {"in/free": b"1", "in/kept": b"2", "in/secret": b"3"}
    fill_bucket(node, "team", objects)
    arn, page = "arn:aws:s3:::team", console.page
    sign_in_with_policy(
        console,
        node,
        "mover",
        ("s3:ListBucket", arn),
        ("s3:GetObject", [f"{arn}/in/free", f"{arn}/in/kept"]),
        ("s3:DeleteObject", [f"{arn}/in/free", f"{arn}/in/secret"]),
        ("s3:PutObject", f"{arn}/out/*"),
    )
    console.visit("/objects/team")
    rename(console, "in", "forbidden")
    expect(page.get_by_role("alert")).to_have_text("3 objects could not be renamed.")
    assert contents(node, "team") == objects
    page.get_by_label("New name").fill("out")
    for _ in range(2):  # the user may not read its own copy, which must not change the reason
        console.press("Rename")
        expect(page.get_by_role("alert")).to_contain_text("2 objects could not be renamed.")
        expect(left_out(page).filter(has_text="in/kept")).to_contain_text("copied, but not deleted")
    expected = {"out/free": b"1", "in/kept": b"2", "out/kept": b"2", "in/secret": b"3"}
    assert contents(node, "team") == expected


def test_an_object_of_more_than_5_gib_is_moved_in_parts(console, page, node):
    """The bucket deduplicates, and the parts are those that the console copies, so little is written."""
    part_bytes, tail = 256 << 20, random.Random(1).randbytes(100_000)
    fill_bucket(node, "large", {"taken": b""})
    send_request(node.state, SetBucketDedup("large", enabled=True))
    send_s3(node.state, "PUT", "large", "part", body=bytes(part_bytes))
    send_s3(node.state, "PUT", "large", "tail", body=tail)
    headers = PROPERTIES | {"x-amz-tagging": "a%20b=c%2Bd"}
    created = send_s3(node.state, "POST", "large", "huge", query={"uploads": ""}, headers=headers)
    upload, parts = {"uploadId": created.xml().findtext("UploadId")}, ""
    for number, source in enumerate(["part"] * 20 + ["tail"], 1):
        query, headers = (
            upload | {"partNumber": str(number)},
            {"x-amz-copy-source": f"large/{source}"},
        )
        copied = send_s3(node.state, "PUT", "large", "huge", query=query, headers=headers).xml()
        parts += (
            f"<Part><PartNumber>{number}</PartNumber><ETag>{copied.findtext('ETag')}</ETag></Part>"
        )
    body = f"<CompleteMultipartUpload>{parts}</CompleteMultipartUpload>".encode()
    send_s3(node.state, "POST", "large", "huge", query=upload, body=body)
    etag = send_s3(node.state, "HEAD", "large", "huge").headers["etag"]

    console.visit("/objects/large")
    rename(console, "huge", "taken")
    expect(left_out(page)).to_have_text(["huge: The new name is taken."])
    page.route(f"{S3}partNumber=3", lambda route: route.abort(), times=1)
    page.get_by_label("New name").fill("vast")
    console.press("Rename")
    expect(page.get_by_role("alert")).to_contain_text("does not answer")
    assert read(node, "large", uploads="").xml().find("Upload") is None
    submit(console, "Rename")
    expect(page.locator("a.entry")).to_have_text(["part", "tail", "taken", "vast"])
    end = send_s3(node.state, "GET", "large", "vast", headers={"range": "bytes=5368709119-"})
    assert end.body == b"\0" + tail
    assert (PROPERTIES | {"etag": etag}).items() <= stored_headers(end)
    assert b"<Key>a b</Key><Value>c+d</Value>" in read(node, "large", "vast", tagging="").body

"""Dialogs say what a change will take, and pages claim only what is so."""

import json

import pytest
from playwright.sync_api import expect

from cli.client import send_request
from cli.s3_client import S3Refusal, send_s3
from cluster.admin.api import groups, iam, inline_policies
from cluster.admin.api.rotation import CancelRotation
from ext.notifications.api import AddTarget, TargetSettings
from tests.e2e.console.steps import (
    VERSIONING,
    amounts,
    choose,
    contents,
    fill_bucket,
    fill_form,
    read,
    sign_in_with_policy,
    submit,
)
from tests.support.e2e.commands import text_output
from tests.support.identity.clients import allowing
from tests.support.notifications.receivers import Receiver, rules_xml

pytestmark = [pytest.mark.e2e, pytest.mark.long]
OWN_ACCESS = "This can take away your own access"


def put_setting(node, bucket, name, document):
    send_s3(node.state, "PUT", bucket, query={name: ""}, body=document)


def fill_versioned(node, bucket, *generations):
    fill_bucket(node, bucket, {})
    put_setting(node, bucket, "versioning", VERSIONING)
    for objects in generations:
        fill_bucket(node, bucket, objects)


def test_a_deletion_counts_its_objects_and_the_count_can_be_stopped(console, page, node):
    def list_one_page_of_two(route):
        if "continuation-token" not in route.request.url:  # the next page is never answered
            route.continue_(url=f"{route.request.url}&max-keys=2")

    objects = dict.fromkeys(["dir/a", "dir/b", "dir/deep/c", "dir2", "file"], bytes(1024))
    fill_versioned(node, "counted", {"dir/a": bytes(5), "file": bytes(7), "filed": b"1"}, objects)
    console.visit("/objects/counted")
    for name in "dir", "file":
        page.get_by_role("checkbox", name=f"Select {name}", exact=True).check()
    console.press("Delete")
    expect(amounts(page)).to_have_text(["To be deleted: 4 objects (4 KiB)"])
    page.get_by_label("Delete all versions").check()
    expect(amounts(page)).to_contain_text([": 4 objects (4 KiB)", ": 2 old versions (12 B)"])
    expect(page.get_by_role("dialog")).not_to_contain_text("deleted objects can be restored")
    console.check("delete")
    submit(console, "Cancel")

    page.route("**/api/v1/s3?*prefix=dir%2F*", list_one_page_of_two)
    console.press("Actions for dir")
    page.get_by_role("menuitem", name="Delete").click()
    expect(amounts(page)).to_have_text(["To be deleted: at least 2 objects (2 KiB)"])
    console.check("delete-counting")
    console.press("Stop counting")
    expect(page.get_by_text("The count is incomplete")).to_be_visible()
    expect(page.get_by_role("dialog").get_by_role("button", name="Delete")).to_be_disabled()
    page.unroute_all()
    console.press("Count again")
    submit(console, "Delete")
    assert contents(node, "counted").keys() == {"dir2", "file", "filed"}


def test_a_lifecycle_rule_says_what_it_takes_before_it_is_saved(console, page, node):
    question = page.get_by_role("dialog", name="Save a rule that deletes?")
    fill_versioned(node, "ageing", {"logs/a": b"1"}, {"logs/a": b"22", "kept": b"4444"})
    console.visit("/buckets/ageing/lifecycle")
    console.press("Add a rule")
    fill_form(page, {"Name": "tidy", "Delete objects after (days)": "30"})
    console.press("Save")
    expect(question).to_contain_text("whole bucket. Every object will be deleted 30 days after")
    expect(amounts(page)).to_contain_text([": 2 objects (6 B)", ": 0 objects"])
    console.check("lifecycle-whole-bucket")
    submit(console, "Cancel")
    expect(page.get_by_role("alert")).to_have_text("The rule was not saved.")
    with pytest.raises(S3Refusal, match="NoSuchLifecycleConfiguration"):
        read(node, "ageing", lifecycle="")

    page.clock.set_fixed_time(page.evaluate("Date.now() / 1000") + 31 * 86400)
    fill_form(page, {"Prefix": "logs/", "Delete old versions after (days)": "1"})
    console.press("Save")
    expect(amounts(page)).to_contain_text([": 1 object (2 B)"] * 2 + [": 1 old version (1 B)"])
    expect(question).not_to_contain_text("whole bucket")
    console.press("Save the rule")
    expect(page.get_by_role("dialog")).to_have_count(0)
    assert read(node, "ageing", lifecycle="").xml().findtext("Rule/Filter/Prefix") == "logs/"

    expect(page.get_by_text("Objects after 30 days")).to_be_visible()
    choose(page, "rule 1", "Edit")
    fill_form(page, {"Prefix": ""})
    console.press("Save")
    expect(question).to_be_visible()
    send_s3(node.state, "DELETE", "ageing", query={"lifecycle": ""})
    console.press("Save the rule")
    expect(page.get_by_role("alert")).to_contain_text("The rules have changed")


def test_a_template_is_neither_dropped_nor_added_without_effect(console, page, node):
    dialog = page.get_by_role("dialog")
    fill_bucket(node, "templated", {})
    grant = {"Effect": "Allow", "Principal": "*", "Action": "s3:GetObject"}
    public = {"Statement": [grant | {"Resource": "arn:aws:s3:::templated/open/*"}]}
    put_setting(node, "templated", "policy", json.dumps(public).encode())
    send_request(node.state, iam.SetPolicy("edited", allowing("s3:GetObject")))
    for path, opener, label in (
        ("/buckets/templated/permissions", "Edit the policy", "Prefix (optional)"),
        ("/access/policies", "Edit edited", "Bucket"),
    ):
        console.visit(path)
        console.press(opener)
        expect(dialog).to_be_visible()
        console.press("Save")
        expect(page.get_by_role("alert")).to_contain_text("The policy is unchanged")
        fill_form(page, {label: "photos"})
        console.press("Save")
        expect(page.get_by_role("alert")).to_contain_text("not part of the policy yet")

    editor = page.get_by_label("Policy document")
    before = editor.input_value()
    for bucket, prefix, advice in (
        ("", "", "name of a bucket"),
        ("photos", "/a/", "without a leading slash"),
        ("s3://Photos/", "", "name of a bucket"),
    ):
        fill_form(page, {"Bucket": bucket, "Prefix (optional)": prefix})
        console.press("Add to the policy")
        expect(dialog).to_contain_text(advice)
        expect(editor).to_have_value(before)
    editor.fill(before.replace('"*"', '"arn:aws:s3:::Photos/*"'))
    expect(dialog).to_contain_text("these match nothing: arn:aws:s3:::Photos/*")
    console.check("policy-mistakes")


def test_origins_that_never_match_are_marked_and_refused(console, page, node):
    working = ["*", "*.a.example", "http://localhost:*", "http*://[::1]:81", "app://x", "null"]
    useless = ["https://a.example/", "a.example", "https://A.example", "https://*.example:443"]
    origins = "".join(f"<AllowedOrigin>{origin}</AllowedOrigin>" for origin in working + useless)
    rule = f"<CORSRule>{origins}<AllowedMethod>GET</AllowedMethod></CORSRule>"
    fill_bucket(node, "origins", {})
    put_setting(node, "origins", "cors", f"<CORSConfiguration>{rule}</CORSConfiguration>".encode())
    block = "<IgnorePublicAcls>true</IgnorePublicAcls>"
    document = f"<PublicAccessBlockConfiguration>{block}</PublicAccessBlockConfiguration>"
    put_setting(node, "origins", "publicAccessBlock", document.encode())
    console.visit("/buckets/origins/permissions")
    expect(page.get_by_text("Public ACLs have no effect. A policy can still")).to_be_visible()
    marked = page.locator("td p", has_text="Never matches")
    expect(marked).to_have_text([f"{origin} Never matches" for origin in useless])
    console.check("origins")
    console.press("Add a rule")
    for origin in useless[:2]:
        fill_form(page, {"Origins": f"https://b.example, {origin}"})
        console.press("Save")
        expect(page.get_by_role("alert")).to_contain_text(f"origin {origin} would never match")
        expect(page.get_by_role("alert")).to_contain_text("as in https://a.example.")


def test_a_user_who_may_not_see_the_versioning_is_told_nothing_about_it(console, node):
    page = console.page
    fill_versioned(node, "opaque", {"a": b"1"}, {"a": b"2"})
    actions = ["s3:List*", "s3:GetObject*", "s3:PutObject", "s3:DeleteObject"]
    sign_in_with_policy(console, node, "editor", (actions, "arn:aws:s3:::opaque*"))
    console.visit("/objects/opaque?key=a")
    page.get_by_role("radio", name="Versions").check()
    for button, text in ("Restore", "do not let you see whether"), ("Delete", "undone only if"):
        console.press(button)
        expect(page.get_by_role("dialog").last).to_contain_text(text)
        submit(console, "Cancel")


def test_versioning_is_not_advised_where_it_is_on(console, page, node):
    fill_bucket(node, "late", {"a": b"1"})
    put_setting(node, "late", "versioning", VERSIONING)
    console.visit("/objects/late?key=a")
    page.get_by_role("radio", name="Versions").check()
    expect(page.locator(".versions li")).to_have_count(1)
    expect(page.get_by_role("dialog")).not_to_contain_text("Turn on versioning")


def test_the_keys_and_the_quota_of_a_user_are_described_as_they_work(console, page, node):
    send_request(node.state, iam.AddUser("gone"))
    send_request(node.state, iam.CreateAccessKey("gone", access_key="ORPHANED"))
    send_request(node.state, iam.DisableUser("gone"))
    console.visit("/access/keys")
    expect(page.get_by_role("row", name="ORPHANED")).to_contain_text("Its user is disabled")
    assert "user disabled" in text_output(node, "key", "list")
    assert send_request(node.state, iam.ListAccessKeys(key="ORPHANED"))[0].is_user_disabled
    console.visit("/access/users")
    choose(page, "gone", "Quota")
    expect(page.get_by_role("dialog")).to_contain_text("writes to other buckets is not limited")
    console.check("user-quota")


def test_the_banner_of_a_rotation_follows_it(console, page, node):
    banner = page.get_by_text("A rotation is in progress")
    console.visit("/access/encryption")
    choose(page, "Master key", "Rotate")
    submit(console, "Start")
    expect(banner).to_be_visible()
    send_request(node.state, CancelRotation())
    expect(banner).to_be_hidden()


def test_a_bucket_gets_a_named_key_for_its_encryption(console, page, node):
    fill_bucket(node, "secret", {})
    console.visit("/buckets/secret/settings")
    console.press("Change the encryption")
    expect(page.get_by_role("dialog")).to_contain_text("under Access > Encryption")
    console.visit("/access/encryption")
    console.press("Create key")
    fill_form(page, {"Name": "payroll"})
    submit(console, "Create")
    console.visit("/buckets/secret/settings")
    console.press("Change the encryption")
    page.get_by_role("radio", name="SSE-KMS").check()
    fill_form(page, {"Name of the key": "payroll"})
    submit(console, "Save")
    fill_bucket(node, "secret", {"a": b"data"})
    headers = read(node, "secret", "a").headers
    assert headers["x-amz-server-side-encryption-aws-kms-key-id"].endswith("payroll")


def test_administrators_are_warned_before_they_change_their_own_rights(console, node):
    page = console.page
    sign_in_with_policy(console, node, "boss", ("admin:*", "*"))
    for request in (
        iam.AddUser("other"),
        groups.AddGroup("chiefs"),
        groups.AddGroupMember("chiefs", "boss"),
        inline_policies.SetInlinePolicy("group", "chiefs", "own", allowing("s3:GetObject")),
    ):
        send_request(node.state, request)
    warning = page.get_by_role("dialog").get_by_text(OWN_ACCESS)
    for tab, name, items in (
        ("users", "boss", ["Policies", "Groups", "Set password"]),
        ("groups", "chiefs", ["Members", "Policies", "Inline policy own", "Disable"]),
        ("users", "other", ["Policies"]),
    ):
        console.visit(f"/access/{tab}")
        for item in items:
            choose(page, name, item)
            expect(page.get_by_role("dialog")).to_be_visible()
            expect(warning).to_have_count(int(name != "other"))
            submit(console, "Cancel")
    console.visit("/access/policies")
    console.press("Edit boss")
    expect(warning).to_be_visible()
    console.check("own-rights")


def test_a_refusal_names_the_input_of_the_dialog_instead_of_an_option(console, page, node):
    with Receiver(lambda _: 200) as hook:
        send_request(node.state, AddTarget("busy", TargetSettings(kind="webhook", url=hook.url)))
        fill_bucket(node, "watched", {})
        put_setting(node, "watched", "notification", rules_xml("busy:webhook"))
        console.visit("/targets")
        choose(page, "busy", "Remove")
        console.press("Remove")
        advice = "or use the option “Remove those rules and events, too”."
        expect(page.get_by_role("alert")).to_contain_text(advice)

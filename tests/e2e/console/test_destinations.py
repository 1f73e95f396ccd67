"""Adding, changing and removing event targets, remotes, tiers and the rules that use them."""

import contextlib

import pytest
from playwright.sync_api import expect
from standardwebhooks import Webhook

from cli.client import send_request
from cli.s3_client import S3Refusal, send_s3
from cluster.admin.api.remotes import ListRemotes
from cluster.admin.api.tiers import ListTiers
from ext.notifications.api import AddTarget, ListTargets, TargetSettings
from tests.e2e.console.steps import (
    VERSIONING,
    choose,
    contents,
    fill_bucket,
    fill_form,
    read,
    sign_in_with_policy,
    submit,
)
from tests.support.migrate.stores import connect
from tests.support.notifications.receivers import Receiver
from tests.support.replication.sites import OFF, ON, add_remote, create_versioned, rule, set_rules
from tests.support.tier.processes import add_tier, other_store
from tests.support.waiting import block_until

pytestmark = [pytest.mark.e2e, pytest.mark.long]


def refuse(console, label, reason):
    """Presses the button of the open dialog, and waits for the reason why that fails."""
    console.press(label)
    expect(console.page.get_by_role("dialog").get_by_role("alert")).to_contain_text(reason)


def targets(node):
    return {one.name: one.settings for one in send_request(node.state, ListTargets())}


def test_a_webhook_is_added_used_changed_and_removed(console, page, node):
    fill_bucket(node, "watched", {})
    with Receiver() as receiver:
        console.visit("/targets")
        console.press("Add target")
        fill_form(page, {"Name": "hook", "URL": "ftp://host", "Bearer token": "first"})
        refuse(console, "Add target", "The URL must be like")
        fill_form(page, {"URL": f"{receiver.url}?code=1"})
        console.check("add-target")
        submit(console, "Add target")
        secret = page.get_by_role("textbox", name="Secret", exact=True).input_value()
        submit(console, "Done")

        console.visit("/buckets/watched/events")
        console.press("Add a rule")
        submit(console, "Save")
        choose(page, "rule 1", "Edit")
        fill_form(page, {"Suffix of the keys": ".jpg"})
        submit(console, "Save")
        for key in "a.txt", "a.jpg":
            send_s3(node.state, "PUT", "watched", key)
        receiver.records(1)

        console.visit("/targets")
        choose(page, "hook", "Edit")
        refuse(console, "Save", "Enter the token or password again")
        fill_form(page, {"Bearer token": "second"})
        refuse(console, "Save", "Enter the query of the URL again")
        page.get_by_label("Remove the credentials").check()
        console.save_picture("edit-target")
        submit(console, "Save")
        console.visit("/targets")
        choose(page, "hook", "Send a test message")
        expect(page.get_by_text("has accepted the test message")).to_be_visible()
    assert receiver.keys() == ["a.jpg", "s3:TestEvent"]
    assert [(post.path, post.headers["authorization"]) for post in receiver.accepted] == [
        ("/events?code=1", "Bearer first"),
        ("/events", "Bearer second"),
    ]
    for post in receiver.accepted:
        Webhook(secret).verify(post.body, post.headers)

    choose(page, "hook", "Remove")
    refuse(console, "Remove", "is used by watched")
    page.get_by_label("Remove those rules").check()
    submit(console, "Remove")
    assert "hook" not in targets(node)
    assert not len(read(node, "watched", notification="").xml())


@pytest.mark.parametrize(
    ("kind", "topic", "password", "more"),
    [
        ("nats", "Subject", "Password or token", {"jetstream": True}),
        ("redis", "Stream", "Password", {}),
        ("kafka", "Topic", "Password", {"sasl_mechanism": "SCRAM-SHA-512"}),
    ],
)
def test_a_broker_is_added_and_keeps_its_settings(console, page, node, kind, topic, password, more):
    url = f"{kind}://127.0.0.1:1"
    console.visit("/targets")
    console.press("Add target")
    page.get_by_label("Kind").select_option(kind)
    fill_form(page, {"Name": kind, "URL": url, topic: "first", "User": "ann", password: "secret"})
    if kind == "nats":
        page.get_by_label("JetStream").check()
    if kind == "kafka":
        page.get_by_label("SASL mechanism").select_option("SCRAM-SHA-512")
    console.save_picture(f"add-{kind}")
    submit(console, "Add target")
    choose(page, kind, "Edit")
    fill_form(page, {topic: "second", password: "secret"})
    submit(console, "Save")
    expected = TargetSettings(kind=kind, url=url, topic="second", user="ann", **more)
    assert targets(node)[kind] == expected


def test_a_remote_is_added_and_a_bucket_replicates_to_it(console, page, node):
    fill_bucket(node, "near", {"docs/old": b"old", "other": b""})
    fill_bucket(node, "far", {})
    send_s3(node.state, "PUT", "far", query={"versioning": ""}, body=VERSIONING)
    console.visit("/remotes")
    console.press("Add remote")
    keys = {"Access key": node.access_key, "Secret key": "wrong"}
    fill_form(page, {"Name": "west", "URL": f"{node.endpoint}/", **keys})
    fill_form(page, {"Buckets that may receive replicas": "far  spare-*"})
    console.check("add-remote")
    submit(console, "Add remote")
    expect(page.locator(".toast.warning")).to_contain_text("SignatureDoesNotMatch")
    choose(page, "west", "Edit")
    fill_form(page, {"Secret key": node.secret_key, "Bandwidth for replication (MiB/s)": "1.5"})
    submit(console, "Save")
    expect(page.get_by_role("row", name="west")).to_contain_text("1.5 MiB/s")
    [stored] = [one for one in send_request(node.state, ListRemotes()) if one.remote == "west"]
    assert stored.settings.buckets == ("far", "spare-*")

    console.visit("/buckets/near/replication")
    console.press("Add a rule")
    expect(page.get_by_text("Replication needs versioning.")).to_be_visible()
    send_s3(node.state, "PUT", "near", query={"versioning": ""}, body=VERSIONING)
    page.get_by_label("Remote", exact=True).select_option("west")
    fill_form(page, {"Name": "docs", "Bucket on the remote": "closed", "Prefix": "docs/"})
    console.check("replication-rule")
    refuse(console, "Save", "replicate to the bucket closed")
    fill_form(page, {"Bucket on the remote": "far"})
    submit(console, "Save")
    block_until(lambda: contents(node, "far") == {"docs/old": b"old"})
    expect(page.get_by_role("table", name="Replication rules")).to_contain_text("west/far")
    console.press("Add a rule")
    expect(page.get_by_label("Remote", exact=True)).not_to_be_editable()
    fill_form(page, {"Name": "rest", "Bucket on the remote": "far"})
    submit(console, "Save")
    block_until(lambda: "other" in contents(node, "far"))

    console.visit("/remotes")
    choose(page, "west", "Remove")
    refuse(console, "Remove", "is used by bucket near")
    for _ in range(2):
        console.visit("/buckets/near/replication")
        choose(page, "rule 1", "Delete")
        submit(console, "Delete")
    with pytest.raises(S3Refusal, match="ReplicationConfigurationNotFound"):
        read(node, "near", replication="")
    console.visit("/remotes")
    choose(page, "west", "Remove")
    submit(console, "Remove")
    assert "west" not in [one.remote for one in send_request(node.state, ListRemotes())]


def test_a_replication_rule_keeps_what_the_form_does_not_show(console, page, node):
    add_remote(node, "self", node.endpoint, node)
    detailed = rule(
        "copies",
        ID="detailed",
        Priority=7,
        Filter={"And": {"Prefix": "a\n", "Tags": [{"Key": "k", "Value": "v"}]}},
        DeleteMarkerReplication=OFF,
        ExistingObjectReplication=OFF,
        SourceSelectionCriteria={"SseKmsEncryptedObjects": OFF, "ReplicaModifications": ON},
        Destination={
            "StorageClass": "STANDARD_IA",
            "EncryptionConfiguration": {"ReplicaKmsKeyID": "key"},
        },
    )
    with contextlib.closing(connect(node)) as s3:
        create_versioned("originals", s3)
        set_rules(s3, "originals", "self", detailed)
        console.visit("/buckets/originals/replication")
        choose(page, "rule 1", "Edit")
        page.get_by_label("The rule is enabled").uncheck()
        submit(console, "Save")
        stored = s3.get_bucket_replication(Bucket="originals")["ReplicationConfiguration"]
    assert stored == {"Role": "arn:storectl:remote:::self", "Rules": [detailed | OFF]}


@pytest.fixture
def archive():
    with other_store() as store:
        yield store


def test_a_tier_is_added_used_and_removed(console, page, node, archive):
    add_remote(node, "archive", archive.endpoint, archive)
    fill_bucket(node, "warm", {"old": bytes(200_000)})
    console.visit("/remotes")
    for tier in "COLD", "SPARE":
        console.press("Add tier")
        page.get_by_label("Remote", exact=True).select_option("archive")
        fill_form(page, {"Storage class": tier, "Bucket on the remote": tier.lower()})
        refuse(console, "Add tier", "NoSuchBucket")
        console.check("add-tier")
        fill_bucket(archive, tier.lower(), {})
        submit(console, "Add tier")
        expect(page.get_by_role("table", name="Tiers")).to_contain_text(tier)
    console.check("remotes")
    choose(page, "COLD", "Test")
    expect(page.get_by_text("A test object was written to COLD")).to_be_visible()

    console.visit("/buckets/warm/lifecycle")
    console.press("Add a rule")
    fill_form(page, {"Name": "cool"})
    page.get_by_label("Move objects to the tier").select_option("COLD")
    refuse(console, "Save", "Say after how many days")
    page.get_by_label("After (days)", exact=True).first.fill("0")
    console.check("transition")
    submit(console, "Save")
    expect(page.get_by_text("Objects to COLD after 0 days")).to_be_visible()
    console.press("Move what is due now")
    expect(page.locator(".toast", has_text="Moved")).to_be_visible()
    moved = read(node, "warm", "old")
    assert (moved.headers["x-amz-storage-class"], moved.body) == ("COLD", bytes(200_000))

    console.visit("/objects/warm")
    choose(page, "old", "Copy")
    fill_form(page, {"New name": "thawed"})
    submit(console, "Copy")
    assert read(node, "warm", "thawed").body == moved.body

    console.visit("/remotes")
    choose(page, "COLD", "Remove")
    refuse(console, "Remove", "lifecycle rule of bucket warm")
    submit(console, "Cancel")
    choose(page, "SPARE", "Remove")
    submit(console, "Remove")
    assert "SPARE" not in [one.tier for one in send_request(node.state, ListTiers())]


def test_a_read_only_user_is_offered_no_changes(console, node):
    add_tier(node, "SHOWN", node, "shown")
    send_request(node.state, AddTarget("shown", TargetSettings(kind="webhook", url="http://a")))
    looks = ["admin:ListTargets", "admin:ListRemotes", "admin:ListTiers"]
    sign_in_with_policy(console, node, "watcher", (looks, "*"))
    for path in "/targets", "/remotes":
        console.visit(path)
        expect(console.page.get_by_role("row", name="shown").first).to_be_visible()
        expect(console.page.locator("main").get_by_role("button")).to_have_count(0)


def test_replication_rules_need_the_permission_to_use_a_remote(console, node):
    add_remote(node, "self", node.endpoint, node)
    fill_bucket(node, "own", {})
    send_s3(node.state, "PUT", "own", query={"versioning": ""}, body=VERSIONING)
    sign_in_with_policy(console, node, "owner", ("s3:*", "*"))
    expect(console.page.get_by_role("link", name="Remotes and tiers")).to_have_count(0)
    console.visit("/buckets/own/replication")
    console.press("Add a rule")
    fill_form(console.page, {"Name": "all", "Remote": "self", "Bucket on the remote": "far"})
    refuse(console, "Save", "needs admin:UseRemote")

"""An operator's questions are answered after the event, by another node, in the console and by a command."""

import json
import os
import time
from contextlib import closing

import pytest
from playwright.sync_api import expect

from cli import exits
from cli.client import send_request
from cli.s3_client import send_s3
from cluster.admin.api import iam
from cluster.admin.api.buckets import SetBucketQuota
from tests.e2e.console.steps import VERSIONING, fill_bucket
from tests.support.e2e.client import Client
from tests.support.e2e.cluster import Place, running_cluster
from tests.support.e2e.node import NO_RESERVE
from tests.support.s3.client import md5_header

pytestmark = pytest.mark.e2e
SECRET = "the-secret-of-the-application"
DENYING = {
    "Statement": {
        "Sid": "NoPay",
        "Effect": "Deny",
        "Action": "s3:*",
        "Resource": "arn:aws:s3:::*/pay*",
    }
}
KIB = 1 << 10


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    def place_of(number):
        own = {"STORECTL_NODE_NAME": f"node{number}", "STORECTL_ADMIN_LISTEN": "127.0.0.1:0"}
        return Place(settings=NO_RESERVE | own)

    with running_cluster(tmp_path_factory.mktemp("asked"), place_of=place_of) as running:
        state = running.nodes[0].state
        send_request(state, iam.SetPolicy("no-pay", json.dumps(DENYING)))
        send_request(state, iam.AddUser("app", policies=("readwrite", "no-pay")))
        send_request(state, iam.CreateAccessKey("app", access_key="app-key", secret_key=SECRET))
        yield running


@pytest.fixture
def node(cluster):
    """The node that is asked. The events happen on the others."""
    return cluster.nodes[2]


def application(node, secret=SECRET):
    return closing(Client(node.endpoint, "app-key", secret))


def json_lines(node, *words, status=0):
    done = node.storectl(*words, "--json")
    assert done.returncode == status, done.stderr
    return [json.loads(line) for line in done.stdout.splitlines()]


@pytest.mark.long
def test_who_deleted_or_changed_this(console, cluster, node):
    first, second, _ = cluster.nodes
    fill_bucket(first, "papers", {"2026/a.pdf": b"", "2026/b.pdf": b"", "2027/c.pdf": b""})
    fill_bucket(first, "scratch", {})
    deletion = b"<Delete><Object><Key>2026/b.pdf</Key></Object></Delete>"
    with application(first) as one, application(second) as other:
        assert one.ask("DELETE", "/papers/2026/a.pdf")[0] == 204
        assert other.ask("POST", "/papers", deletion, "delete=", md5_header(deletion))[0] == 200
        assert other.ask("PUT", "/papers", VERSIONING, "versioning=")[0] == 200
        assert other.ask("DELETE", "/scratch")[0] == 204
    send_s3(first.state, "DELETE", "papers", "2027/c.pdf")
    send_request(second.state, SetBucketQuota("papers", 1 << 30))
    for one in cluster.nodes:
        assert one.stop() == 0
    for one in cluster.nodes:
        one.start(wait=False)
    cluster.wait_connected()

    *records, coverage = json_lines(node, "trace", "--history", "--caller=app", "--since=1h")
    assert [(one["operation"], one["bucket"], one["key"]) for one in records] == [
        ("DeleteBucket", "scratch", None),
        ("PutBucketVersioning", "papers", None),
        ("DeleteObjects", "papers", "2026/b.pdf"),
        ("DeleteObject", "papers", "2026/a.pdf"),
    ]
    assert len(coverage["reach"]) == 9
    assert all(reach["since"] < records[-1]["time"] for reach in coverage["reach"])
    assert len(json_lines(node, "trace", "--history", "--until=1h")) == 1
    printed = node.storectl("trace", "--history", "--bucket=papers", "--count=1")
    assert "admin:SetBucketQuota" in printed.stdout
    assert "the history of deletions reaches back to 2" in printed.stderr

    page = console.page
    console.sign_in(node)
    console.visit("/objects/papers?prefix=2026/")
    console.press("More actions for this directory")
    page.get_by_role("menuitem", name="Who deleted what").click()
    expect(page.locator(".record")).to_contain_text(["2026/b.pdf by app", "2026/a.pdf by app"])
    expect(page.get_by_text("All records: since")).to_be_visible()
    page.get_by_label("Key begins with").fill("")
    expect(page.locator(".record").first).to_contain_text("admin:SetBucketQuota")
    console.check("audit")

    assert first.stop() == 0
    try:
        console.press("Refresh")
        expect(page.get_by_text("This leaves out node0")).to_be_visible()
        *_, coverage = json_lines(node, "trace", "--history", status=exits.UNAVAILABLE)
        assert coverage["unreachable"] == ["node0"]
    finally:
        first.start(wait=False)
        cluster.wait_connected()


@pytest.mark.long
def test_why_was_this_request_denied_or_slow(console, cluster, node, page):
    first = cluster.nodes[0]
    fill_bucket(first, "office", {"payroll": b""})
    with application(first) as client, application(first, "stale") as stale:
        status, denied, body = client.ask("GET", "/office/payroll")
        _, refused, _ = stale.ask("GET", "/office/payroll")
    assert status == 403
    assert b"no-pay" not in body
    with closing(cluster.client(0)) as client:
        slow_id = put_slowly(client, "/office/slow")

    (record,) = json_lines(node, "trace", "--request", denied["x-amz-request-id"])
    assert record["reason"] == (
        's3:GetObject on arn:aws:s3:::office/payroll is denied by statement 1 ("NoPay") of policy no-pay'
    )
    (record,) = json_lines(node, "trace", "--request", refused["x-amz-request-id"])
    assert (record["access_key"], record["claimed_key"]) == (None, "app-key")
    (record,) = json_lines(node, "trace", "--request", slow_id)
    assert "client" in [wait["cause"] for wait in record["waits"]]
    assert json_lines(node, "trace", "--request=0", status=exits.NOT_FOUND) == []

    console.visit("/logs?view=request")
    for name, request_id, answer in [
        ("denied", denied["x-amz-request-id"], "of policy no-pay"),
        ("slow", slow_id, "for the client"),
    ]:
        page.get_by_label("Request id").fill(request_id)
        expect(page.locator(".record")).to_have_count(1)
        expect(page.locator(".record")).to_contain_text("payroll" if name == "denied" else "slow")
        page.locator(".record").click()
        expect(page.get_by_role("dialog")).to_contain_text(answer)
        console.check(f"request-{name}")
        page.keyboard.press("Escape")


def put_slowly(client, path):
    """Uploads two bytes with a pause between them, and returns the id of the request."""
    connection = client.begin("PUT", path, b"ab", 1)
    time.sleep(1)
    connection.send(b"b")
    response = connection.getresponse()
    assert response.status == 200
    return response.getheader("x-amz-request-id")


@pytest.mark.long
def test_what_takes_the_space(console, cluster, node, page):
    first = cluster.nodes[0]
    fill_bucket(first, "media", {"top": bytes(KIB), "docs/a": bytes(2 * KIB)})
    send_s3(first.state, "PUT", "media", query={"versioning": ""}, body=VERSIONING)
    send_request(first.state, SetBucketQuota("media", 1 << 20))
    for key, size in ("film/2026/a", 30), ("film/2026/a", 20), ("film/2027/b", 10):
        send_s3(first.state, "PUT", "media", key, body=bytes(size * KIB))
    opened = send_s3(first.state, "POST", "media", "docs/part", query={"uploads": ""}).xml()
    part = {"uploadId": opened.findtext("UploadId"), "partNumber": "1"}
    send_s3(first.state, "PUT", "media", "docs/part", query=part, body=bytes(40 * KIB))

    (usage,) = json.loads(node.storectl("bucket", "usage", "media", "--json").stdout)
    sizes = [usage[f"{kind}_bytes"] for kind in ("current", "noncurrent", "upload")]
    assert sizes == [33 * KIB, 30 * KIB, 40 * KIB]
    assert 0 <= usage["counted_bytes"] - sum(sizes) < KIB  # the metadata of the upload
    printed = node.storectl("bucket", "usage", "media", "--depth=2").stdout
    rows = [line.split() for line in printed.splitlines() if " media/" in line]
    assert [row[-1] for row in rows[:4]] == [
        "media/film/2026/", "subdirectories)", "media/film/2027/", "subdirectories)",
    ]  # fmt: skip

    console.visit("/buckets/media/usage")
    bars = page.get_by_role("list", name="Largest directories").get_by_role("listitem")
    expect(bars).to_have_text(["film/60 KiB", "docs/42 KiB", "Objects at this level1 KiB"])
    expect(page.get_by_text("103 KiB in all, with 4 current objects")).to_be_visible()
    console.check("usage")
    page.get_by_role("link", name="film/", exact=True).click()
    expect(bars).to_have_text(["2026/50 KiB", "2027/10 KiB"])


@pytest.mark.long
def test_where_is_this_object(console, cluster, node, page):
    keys = ["a/b/c/Invoice-4711.pdf", "a/invoice-4711.txt", "a/other", "z/old-invoice-4711"]
    fill_bucket(cluster.nodes[0], "archive", dict.fromkeys(keys, b"x"))
    send_s3(node.state, "PUT", "archive", query={"versioning": ""}, body=VERSIONING)
    send_s3(node.state, "DELETE", "archive", keys[-1])

    found = json_lines(node, "object", "find", "archive", "INVOICE-47", "--deleted")
    assert [(one["key"], one["size"]) for one in found] == [
        (keys[0], 1),
        (keys[1], 1),
        (keys[3], None),
    ]
    assert json_lines(node, "object", "find", "archive", "absent", status=exits.NOT_FOUND) == []

    console.visit("/objects/archive")
    page.get_by_role("searchbox").fill("Invoice-4711")
    expect(page.get_by_text("the names in this directory")).to_be_visible()
    page.get_by_label("In all directories below").check()
    expect(page.locator("a.entry")).to_have_text(keys[:2])
    console.check("find")
    page.get_by_role("link", name=keys[0]).click()
    expect(page.get_by_role("dialog")).to_contain_text(f"s3://archive/{keys[0]}")


def test_is_everything_intact(console, cluster, node, page):
    def shard_files():
        return {path for one in cluster.nodes for path in one.root.glob("*/shards/*/*")}

    def store_and_damage(key, count):
        before = shard_files()
        send_s3(node.state, "PUT", "ledgers", key, body=os.urandom(1 << 20))
        node.wait_for_shards(f"/ledgers/{key}")
        for path in sorted(shard_files() - before)[:count]:
            with path.open("r+b") as file:
                file.seek(100_000)
                file.write(b"damage")

    fill_bucket(node, "ledgers", {})
    store_and_damage("mended", 2)
    done = node.storectl("scrub", "start", "--wait", "--json")
    assert done.returncode == 0, done.stderr
    verdict = json.loads(done.stdout)["verdict"]
    assert verdict["outcome"] == "intact"
    assert {"bucket": "ledgers", "key": "mended"} in verdict["repaired"]
    assert verdict["verified_shards"] >= 6
    assert verdict["verified_bytes"] > 1 << 20

    store_and_damage("gone", 3)
    done = node.storectl("scrub", "start", "--wait")
    assert done.returncode == exits.FAILED
    assert "lost: 1 object" in done.stdout
    assert "gone" in done.stdout

    console.visit("/nodes")
    console.press("Verdict")
    expect(page.get_by_role("dialog")).to_contain_text("Data is lost.")
    expect(page.get_by_role("table", name="Lost objects")).to_contain_text("ledgers/gone")
    expect(page.get_by_role("table", name="Lost objects")).to_contain_text("null")
    console.check("verdict")
    send_s3(node.state, "DELETE", "ledgers", "gone")

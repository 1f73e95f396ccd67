"""Snapshots on a real node: what S3 clients can do with them, who may, and what the commands show."""

import json
import re
import shlex
import urllib.error
import urllib.request
from types import SimpleNamespace

import pytest

from cli import exits
from cli.client import send_request
from cluster.admin.api import iam
from cluster.admin.api.buckets import CreateAccount, ListBucketUsage, SetBucketQuota
from cluster.admin.api.rewind import PlanRewind, RewindBucket
from cluster.admin.api.snapshots import CreateSnapshot, ListSnapshots
from tests.support.e2e.commands import json_output, text_output
from tests.support.e2e.node import running_node
from tests.support.objects.local_store import noise
from tests.support.s3.client import md5_header
from tests.support.s3.versioning import configuration
from tests.support.tier.processes import add_tier, ask, other_store, transition_rule, upload
from tests.support.waiting import block_until

pytestmark = pytest.mark.e2e
SSE_S3 = {"x-amz-server-side-encryption": "AES256"}


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    arguments = ("--admin-listen=127.0.0.1:0",)
    root = tmp_path_factory.mktemp("node")
    with running_node(root, drives=1, is_backed_up=True, arguments=arguments) as node:
        yield node
        assert " bug " not in node.log.read_text()


def write(node, bucket, objects):
    """Stores the objects in a bucket, which it creates, and deletes those whose data is None."""
    ask(node, "PUT", f"/{bucket}", status=(200, 409))
    for key, data in objects.items():
        ask(node, "DELETE" if data is None else "PUT", f"/{bucket}/{key}", data or b"")


def keys_of(caller, bucket, query=""):
    return re.findall(
        "<(?:Key|Prefix)>([^<]+)</", ask(caller, "GET", f"/{bucket}", b"", query)[1].decode()
    )


def contents(node, bucket):
    keys = re.findall("<Key>(.+?)</", ask(node, "GET", f"/{bucket}")[1].decode())
    return {key: ask(node, "GET", f"/{bucket}/{key}")[1] for key in keys}


def take(node, bucket, name="before"):
    return send_request(node.state, CreateSnapshot(bucket, name)).readable_as


def kept_bytes(node, bucket):
    (usage,) = send_request(node.state, ListBucketUsage(bucket))
    return usage.kept_bytes


def add_user(node, name, *statements, account=""):
    """Returns a caller for `ask`, whose policy allows these actions on these resources."""
    allowed = [
        {
            "Effect": "Allow",
            "Action": action,
            "Resource": [f"arn:aws:s3:::{one}" for one in resources],
        }
        for action, *resources in statements
    ]
    policy = json.dumps({"Version": "2012-10-17", "Statement": allowed})
    send_request(node.state, iam.SetPolicy(name, policy))
    send_request(node.state, iam.AddUser(name, (name,), account))
    pair = send_request(node.state, iam.CreateAccessKey(name))
    return SimpleNamespace(
        endpoint=node.endpoint, access_key=pair.access_key, secret_key=pair.secret_key
    )


def rewind(node, *arguments, status=exits.OK):
    done = node.storectl("bucket", "rewind", *arguments, "--yes")
    assert done.returncode == status, done.stdout + done.stderr
    return done.stdout


def undo_of(output):
    _, _, _, *arguments = shlex.split(re.search("To undo.*\n(.*)", output)[1])
    return arguments[: arguments.index("--state")]


def test_a_snapshot_reads_like_the_bucket_did(node):
    parts = [noise(5 << 20), b"tail"]
    old = {"dir/small": b"small", "dir/large": noise(300_000), "empty": b""}
    write(node, "photos", old)
    ask(node, "PUT", "/photos/tagged", b"x", "", {"x-amz-tagging": "a=1", "x-amz-meta-by": "ann"})
    ask(node, "PUT", "/photos/secret", b"secret", "", SSE_S3)
    upload(node, "/photos/parts", parts, SSE_S3)
    listing = ask(node, "GET", "/photos")[1]
    name = json_output(node, "snapshot", "create", "photos")["readable_as"]

    write(node, "photos", {"dir/small": b"new", "dir/large": None, "empty": None, "new/a": b"1"})
    write(node, "photos", {"secret": None, "parts": b""})
    ask(node, "DELETE", "/photos/tagged", b"", "tagging")

    assert ask(node, "GET", f"/{name}")[1].replace(name.encode(), b"photos") == listing
    assert keys_of(node, name, "delimiter=%2F") == ["empty", "parts", "secret", "tagged", "dir/"]
    for key, data in old.items():
        assert ask(node, "GET", f"/{name}/{key}")[1] == data
    assert (
        ask(node, "GET", f"/{name}/parts", b"", "", {"range": "bytes=-6"})[1]
        == b"".join(parts)[-6:]
    )
    assert ask(node, "GET", f"/{name}/secret")[1] == b"secret"
    assert b"<Key>a</Key>" in ask(node, "GET", f"/{name}/tagged", b"", "tagging")[1]
    ask(node, "GET", f"/{name}/new/a", status=(404,))
    ask(node, "PUT", "/photos/copy", b"", "", {"x-amz-copy-source": f"/{name}/dir/large"})
    assert ask(node, "GET", "/photos/copy")[1] == old["dir/large"]
    assert name.encode() not in ask(node, "GET", "/")[1]


def test_a_snapshot_has_the_versions_that_were_deleted_by_their_ids(node):
    write(node, "ledger", {})
    ask(node, "PUT", "/ledger", configuration("Enabled"), "versioning")
    ids = [
        ask(node, "PUT", "/ledger/k", b"%d" % number)[0]["x-amz-version-id"] for number in range(40)
    ]
    ids.append(ask(node, "DELETE", "/ledger/k")[0]["x-amz-version-id"])
    listing = ask(node, "GET", "/ledger", b"", "versions")[1]
    name = take(node, "ledger")
    for version in reversed(ids):
        ask(node, "DELETE", "/ledger/k", b"", f"versionId={version}")
    assert keys_of(node, "ledger", "versions") == []
    assert (
        ask(node, "GET", f"/{name}", b"", "versions")[1].replace(name.encode(), b"ledger")
        == listing
    )
    assert ask(node, "GET", f"/{name}/k", b"", f"versionId={ids[3]}")[1] == b"3"
    ask(node, "GET", f"/{name}/k", status=(404,))


@pytest.mark.parametrize(
    ("method", "path", "query", "body"),
    [
        ("PUT", "/k", "", b"x"),
        ("DELETE", "/k", "", b""),
        ("DELETE", "/k", "tagging", b""),
        ("POST", "/k", "uploads", b""),
        ("POST", "", "delete", b"<Delete><Object><Key>k</Key></Object></Delete>"),
        ("DELETE", "", "", b""),
        ("DELETE", "", "policy", b""),
        ("GET", "", "policy", b""),
        ("PUT", "", "versioning", configuration("Enabled")),
    ],
)
def test_no_request_changes_a_snapshot_or_its_bucket(node, request, method, path, query, body):
    write(node, "fixed", {"k": b"old"})
    name = take(node, "fixed", "")
    answer = ask(node, method, f"/{name}{path}", body, query, md5_header(body), status=(403,))
    assert b"is a snapshot" in answer[1]
    assert contents(node, name) == contents(node, "fixed") == {"k": b"old"}


def test_neither_the_bucket_nor_the_name_of_a_snapshot_can_be_taken(node):
    write(node, "guarded", {"k": b"old"})
    name = take(node, "guarded")
    ask(node, "PUT", f"/{name}", status=(400,))
    assert "has snapshots" in text_output(
        node, "bucket", "remove", "guarded", "--force", "--yes", status=exits.FAILED
    )
    assert contents(node, "guarded") == {"k": b"old"}
    write(node, "guarded", {"k": None})
    assert b"storectl snapshot list guarded" in ask(node, "DELETE", "/guarded", status=(409,))[1]
    assert node.storectl("heal", "give-up", name, "k", "--version-id=null", "--yes").returncode
    assert "already has" in text_output(
        node, "snapshot", "create", "guarded", "before", status=exits.FAILED
    )
    assert "use --yes" in text_output(
        node, "snapshot", "remove", "guarded", "before", status=exits.USAGE
    )
    text_output(node, "snapshot", "remove", "guarded", "before", "--yes")
    assert "admin:RemoveSnapshot" in node.log.read_text()
    ask(node, "GET", f"/{name}/k", status=(404,))
    ask(node, "DELETE", "/guarded")


def test_a_bucket_with_the_longest_name_has_snapshots_too(node):
    names = [f"{'a' * 33}.{letter * 29}" for letter in "bc"]
    for bucket in names:
        write(node, bucket, {"k": bucket.encode()})
    for bucket in names:
        assert contents(node, take(node, bucket)) == {"k": bucket.encode()}


def test_reading_needs_the_permission_for_snapshots_and_the_present_one_for_the_object(node):
    write(node, "team", {"ann/k": b"1", "bob/k": b"2"})
    name = take(node, "team")
    everything = ("s3:*", "*")
    snapshots = ("admin:ReadSnapshot", "team", "team/*")
    ann = add_user(node, "ann", ("s3:*", "team", "team/ann/*"), snapshots)
    assert keys_of(ann, name) == ["ann/k", "bob/k"]
    assert ask(ann, "GET", f"/{name}/ann/k")[1] == b"1"
    ask(ann, "GET", f"/{name}/bob/k", status=(403,))

    public = {"Effect": "Allow", "Principal": "*", "Action": "*", "Resource": "arn:aws:s3:::team/*"}
    denial = public | {"Effect": "Deny", "Resource": "arn:aws:s3:::team/ann/*"}
    ask(node, "DELETE", "/team", b"", "publicAccessBlock")
    ask(node, "PUT", "/team", json.dumps({"Statement": [public, denial]}).encode(), "policy")
    ask(ann, "GET", f"/{name}/ann/k", status=(403,))
    send_request(node.state, CreateAccount("other"))
    strangers = [
        add_user(node, "thief", everything, ("*", "*")),
        add_user(node, "elsewhere", everything, ("admin:ReadSnapshot", "another", "another/*")),
        add_user(node, "foreigner", everything, snapshots, account="other"),
    ]
    for stranger in strangers:
        assert ask(stranger, "GET", "/team/bob/k")[1] == b"2"
        ask(stranger, "GET", f"/{name}/bob/k", status=(403,))
        ask(stranger, "GET", f"/{name}", status=(403,))
        source = {"x-amz-copy-source": f"/{name}/bob/k"}
        ask(stranger, "PUT", "/team/stolen", b"", "", source, status=(403,))
    with pytest.raises(urllib.error.HTTPError, match="403") as refusal:
        urllib.request.urlopen(f"{node.endpoint}/{name}/bob/k")
    refusal.value.close()


def test_a_deny_by_a_tag_is_not_evaded_through_a_snapshot_from_before_the_tag(node):
    write(node, "tagged", {"k": b"secret"})
    name = take(node, "tagged")
    reader = add_user(node, "reader", ("s3:*", "*"), ("admin:ReadSnapshot", "*"))
    assert ask(reader, "GET", f"/{name}/k")[1] == b"secret"
    denial = {
        "Effect": "Deny",
        "Principal": "*",
        "Action": "s3:GetObject",
        "Resource": "arn:aws:s3:::tagged/*",
        "Condition": {"StringEquals": {"s3:ExistingObjectTag/class": "secret"}},
    }
    ask(node, "PUT", "/tagged", json.dumps({"Statement": [denial]}).encode(), "policy")
    ask(reader, "GET", f"/{name}/k", status=(403,))
    assert ask(node, "GET", f"/{name}/k")[1] == b"secret"


def test_an_undo_does_not_revive_a_key_that_the_rewind_has_left_alone(node):
    write(node, "skipped", {})
    take(node, "skipped")
    write(node, "skipped", {"garbage": b"x"})
    plan = send_request(node.state, PlanRewind("skipped", snapshot="before"))
    block_until(
        lambda: (
            send_request(node.state, PlanRewind("skipped", snapshot="before")).planned
            > plan.planned
        )
    )
    write(node, "skipped", {"lock": b"x"})
    send_request(node.state, RewindBucket("skipped", plan.to_ms, plan.planned, snapshot="before"))
    write(node, "skipped", {"lock": None})
    rewind(node, "skipped", f"--undo={plan.undo_snapshot}")
    assert contents(node, "skipped") == {"garbage": b"x"}


def test_the_space_is_shown_counts_towards_no_quota_and_returns(node):
    write(node, "space", {"a": noise(400_000), "b": noise(100_000)})
    send_request(node.state, SetBucketQuota("space", 600_000))
    take(node, "space", "first")
    write(node, "space", {"a": None})
    take(node, "space", "second")
    write(node, "space", {"b": None, "c": noise(500_000)})
    assert kept_bytes(node, "space") == 500_000
    assert "only in snapshots" in text_output(node, "bucket", "usage", "space")
    assert "488.3 KiB only in snapshots" in text_output(node, "snapshot", "list", "space")
    block_until(lambda: node.status()["snapshots"]["kept_bytes"] >= 500_000)
    for name, left in (("first", 100_000), ("second", 0)):
        text_output(node, "snapshot", "remove", "space", name, "--yes")
        block_until(lambda: kept_bytes(node, "space") == left)  # noqa: B023


@pytest.mark.parametrize("versioning", ["", "Enabled", "Suspended"])
def test_a_rewind_to_a_snapshot_is_exact_and_its_undo_spares_later_writes(node, versioning):
    bucket = f"rewound{versioning.lower()}"
    old = {"d/changed": b"1", "d/deleted": noise(100_000), "d/same": b"3", "other": b"4"}
    write(node, bucket, {})
    if versioning:
        ask(node, "PUT", f"/{bucket}", configuration(versioning), "versioning")
    write(node, bucket, old)
    take(node, bucket)
    write(node, bucket, {"d/changed": b"x", "d/deleted": None, "d/new": b"y", "other": b"z"})
    damaged = contents(node, bucket)

    output = rewind(node, bucket, "--to-snapshot=before", "--prefix=d/")
    assert contents(node, bucket) == old | {"other": b"z"}
    later = {"d/same": b"later", "d/later": b"later"}
    write(node, bucket, later)
    output = rewind(node, *undo_of(output))
    assert contents(node, bucket) == damaged | later

    write(node, bucket, {"d/changed": b"mine"})
    assert "d/changed: a client has written it" in rewind(
        node, *undo_of(output), status=exits.FAILED
    )
    assert contents(node, bucket) == old | later | {"other": b"z", "d/changed": b"mine"}


def test_the_snapshot_of_a_rewind_ends_with_its_bucket(node):
    write(node, "brief", {})
    take(node, "brief")
    write(node, "brief", {"k": b"new"})
    rewind(node, "brief", "--to-snapshot=before")
    text_output(node, "snapshot", "remove", "brief", "before", "--yes")
    (listed,) = send_request(node.state, ListSnapshots("brief")).buckets
    (temporary,) = listed.snapshots
    assert temporary.expires_ms - temporary.created_ms == 7 * 86_400_000
    assert contents(node, temporary.readable_as) == {"k": b"new"}
    ask(node, "DELETE", "/brief")
    write(node, "brief", {})
    ask(node, "GET", f"/{temporary.readable_as}", status=(404,))


@pytest.mark.long
def test_a_schedule_protects_future_buckets_and_names_those_that_it_cannot(tmp_path):
    def kinds(bucket):
        (listed,) = send_request(node.state, ListSnapshots(bucket)).buckets
        return [snapshot.kind for snapshot in listed.snapshots]

    with running_node(tmp_path, drives=1) as node, other_store("cold") as remote:
        add_tier(node, "COLD", remote, "cold")
        for bucket in ("exempt", "tiered"):
            write(node, bucket, {})
        rule = transition_rule("COLD")
        ask(node, "PUT", "/tiered", rule, "lifecycle")
        assert "tier" in text_output(node, "snapshot", "create", "tiered", status=exits.CONFIG)
        text_output(node, "snapshot", "schedule", "exempt", "--off")
        text_output(node, "snapshot", "schedule", "--all", "--daily=7", "--weekly=4")
        write(node, "future", {})
        block_until(lambda: kinds("future") == ["scheduled"])
        block_until(lambda: "bucket tiered has a lifecycle rule" in str(node.status()["warnings"]))
        assert kinds("exempt") == []
        ask(node, "PUT", "/future", rule, "lifecycle", status=(400,))
        assert "use --yes" in text_output(
            node, "snapshot", "schedule", "--all", "--daily=1", status=exits.USAGE
        )
        text_output(node, "snapshot", "schedule", "--all", "--off")
        assert "use --yes" in text_output(
            node, "snapshot", "schedule", "--all", "--daily=1", status=exits.USAGE
        )
        assert "tiered" in text_output(
            node, "snapshot", "create", "--all", "now", status=exits.FAILED
        )
        assert kinds("exempt") == ["manual"]

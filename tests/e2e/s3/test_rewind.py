"""`storectl bucket rewind` against a real node: its dialogue, its permissions, and its effects on other features."""

import json
import os
import re
import shlex
import time
from concurrent.futures import ThreadPoolExecutor

import attrs
import pytest

from cli import exits
from cli.client import send_request
from cli.output.text import format_time
from cli.s3_client import send_s3
from cluster.admin.api import iam
from cluster.admin.api.base import AdminError
from cluster.admin.api.buckets import CreateAccount, ListBucketUsage, SetBucketDedup, SetBucketQuota
from cluster.admin.api.rewind import PlanRewind, RewindBucket
from cluster.admin.api.snapshots import CreateSnapshot, ListSnapshots, RemoveSnapshot
from tests.support.checkout import ROOT
from tests.support.e2e.commands import text_output
from tests.support.e2e.forking import ForkedProcess, run_forked
from tests.support.e2e.node import running_node
from tests.support.objects.local_store import noise
from tests.support.replication.sites import add_remote
from tests.support.s3.client import md5_header
from tests.support.tier.processes import add_tier, ask, move, upload
from tests.support.waiting import block_until

pytestmark = [pytest.mark.e2e, pytest.mark.long]
REPLICATION = (
    b"<ReplicationConfiguration><Role>arn:storectl:remote:::west</Role><Rule><Status>Enabled</Status><Filter/>"
    b"<DeleteMarkerReplication><Status>Enabled</Status></DeleteMarkerReplication>"
    b"<Destination><Bucket>arn:aws:s3:::copy</Bucket></Destination></Rule></ReplicationConfiguration>"
)


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    arguments = ("--admin-listen=127.0.0.1:0",)
    root = tmp_path_factory.mktemp("node")
    with running_node(root, drives=1, is_backed_up=True, arguments=arguments) as node:
        yield node
        assert " bug " not in node.log.read_text()


def create(node, bucket, objects, *options):
    text_output(node, "bucket", "create", bucket, "--versioning", *options)
    write(node, bucket, objects)


def write(node, bucket, objects):
    """Stores the objects, and deletes those whose data is None."""

    def send(key):
        data = objects[key]
        send_s3(node.state, "DELETE" if data is None else "PUT", bucket, key, body=data or b"")

    with ThreadPoolExecutor(8) as pool:
        list(pool.map(send, objects))


def mark():
    time.sleep(0.01)
    now = format_time(time.time_ns() // 1_000_000, "milliseconds")
    time.sleep(0.01)
    return f"--to={now}Z"


def contents(node, bucket):
    keys = [key.text for key in send_s3(node.state, "GET", bucket).xml().iter("Key")]
    return {key: send_s3(node.state, "GET", bucket, key).body for key in keys}


def count_versions(node, bucket):
    (usage,) = send_request(node.state, ListBucketUsage(bucket))
    return usage.versions + usage.delete_markers


def run_printed(output, heading):
    """Runs the command that follows a heading in the output."""
    _, *arguments = shlex.split(re.search(f"{heading}.*\n(.*)", output)[1])
    ended = run_forked([*arguments, "--yes"], os.environ)
    assert ended.returncode == exits.OK, ended
    return ended.stdout


def act_as_user(node, monkeypatch, user, *resources):
    """Adds a user with all S3 permissions on some resources, and returns the target for its commands."""
    statements = [
        {"Effect": "Allow", "Action": "s3:*", "Resource": f"arn:aws:s3:::{resource}"}
        for resource in resources
    ]
    document = json.dumps({"Version": "2012-10-17", "Statement": statements})
    send_request(node.state, iam.SetPolicy(user, document))
    send_request(node.state, iam.AddUser(user, (user,)))
    pair = send_request(node.state, iam.CreateAccessKey(user))
    monkeypatch.setenv("STORECTL_ACCESS_KEY", pair.access_key)
    monkeypatch.setenv("STORECTL_SECRET_KEY", pair.secret_key)
    return "--endpoint", node.admin_url


def test_a_rewind_shows_its_plan_asks_and_prints_how_to_undo_it(node):
    send_request(node.state, CreateAccount("sales"))
    old = {"a b/changed": b"1", "a b/deleted": b"2", "a b/same": b"3", "other": b"4"}
    create(node, "files", old, "--account=sales")
    command = ("bucket", "rewind", "files", mark(), "--prefix=a b/")
    write(node, "files", {"a b/changed": b"x", "a b/deleted": None, "a b/new": b"y", "other": b"z"})
    damaged = contents(node, "files")

    plan = text_output(node, *command, "--dry-run")
    assert "  restore a b/changed\n  restore a b/deleted\n  delete  a b/new\n" in plan
    assert "Plan: restore 2 keys (2 B), delete 1, unchanged: 1." in plan
    assert "use --yes" in text_output(node, *command, status=exits.USAGE)
    assert contents(node, "files") == damaged

    output = text_output(node, *command, "--yes")
    assert contents(node, "files") == old | {"other": b"z"}
    assert "Nothing was changed" in run_printed(output, "continue with")
    later = {"a b/same": b"later", "a b/later": b"later"}
    write(node, "files", later)
    run_printed(output, "To undo")
    damaged |= later
    assert contents(node, "files") == damaged
    _, *continuation = shlex.split(re.search("continue with.*\n(.*)", output)[1])
    assert run_forked([*continuation, "--yes"], os.environ).returncode == exits.FAILED
    assert contents(node, "files") == damaged  # these keys were written after its plan
    assert node.storectl("bucket", "rewind", "files", "--to=0s", "--prefix=typo/").returncode
    assert "admin:RewindBucket" in node.log.read_text()


@pytest.mark.parametrize(
    ("to", "status", "message"),
    [
        ("0s", exits.OK, "Nothing was changed"),
        ("2h", exits.FAILED, "has existed only since"),
        ("999999999d", exits.FAILED, "has existed only since"),
        ("2999-01-01 12:00", exits.FAILED, "2999-01-01T11:00:00Z is in the future"),
        ("2999-01-01T12:00-02:00", exits.FAILED, "2999-01-01T14:00:00Z is in the future"),
        ("2025-10-26 02:30", exits.USAGE, "add an offset"),
        ("2025-03-30 02:30", exits.USAGE, "add an offset"),
        ("2025-13-01", exits.USAGE, "month must be"),
        ("20250101", exits.USAGE, "give an age such as 2h"),
    ],
)
def test_times(node, monkeypatch, to, status, message):
    node.storectl("bucket", "create", "times", "--versioning")
    monkeypatch.setenv("TZ", "CET-1CEST,M3.5.0,M10.5.0/3")
    node = attrs.evolve(node, source=ROOT)  # a forked command would not read the zone again
    assert message in text_output(node, "bucket", "rewind", "times", "--to", to, status=status)


def test_keys_that_have_lost_a_version_by_its_id_are_named_and_left_alone(node):
    def send(method, key, body=b""):
        return send_s3(node.state, method, "purged", key, body=body).headers["x-amz-version-id"]

    create(node, "purged", {"outdated": b"old", "revived": b"erased"})
    ids = {key: send("PUT", key, b"wanted") for key in ("outdated", "right", "vanished")}
    ids |= {"revived": send("DELETE", "revived"), "tidied": send("PUT", "tidied", b"old")}
    write(node, "purged", {"tidied": b"wanted"})
    to = mark()
    for key, version in ids.items():
        send_s3(node.state, "DELETE", "purged", key, query={"versionId": version})
    write(node, "purged", {"right": b"wanted", "tidied": b"new"})
    before = contents(node, "purged")

    done = node.storectl("bucket", "rewind", "purged", to, "--yes")
    assert done.returncode == exits.FAILED
    named = set(re.findall(r"skip +(\w+): .* deleted by its id", done.stdout))
    assert named == {"outdated", "revived", "right", "vanished"}
    assert contents(node, "purged") == before | {"tidied": b"wanted"}


def test_a_full_quota_is_named_and_a_repetition_completes_the_rewind(node):
    create(node, "full", {"k": bytes(1000)})
    command = ("bucket", "rewind", "full", mark(), "--yes")
    write(node, "full", {"k": b"x", "added": b"y"})
    send_request(node.state, SetBucketQuota("full", 1500, 0))
    ended = node.storectl(*command)
    assert ended.returncode == exits.FAILED
    assert re.search("skip +k: .*may hold 1.5 KiB", ended.stdout), ended
    send_request(node.state, SetBucketQuota("full", 0, 0))
    text_output(node, *command)
    assert contents(node, "full") == {"k": bytes(1000)}


def test_a_remote_caller_has_only_its_own_s3_permissions(node, monkeypatch):
    create(node, "shared", {"ann/k": b"old", "bob/k": b"old"})
    command = ("bucket", "rewind", "shared", mark(), "--yes")
    write(node, "shared", {"ann/k": b"new", "bob/k": b"new"})
    target = act_as_user(node, monkeypatch, "ann", "shared", "shared/ann/*")
    ended = node.storectl(*command, target=target)
    assert ended.returncode == exits.FAILED
    assert "bob/k: you are not allowed s3:GetObjectVersion" in ended.stdout
    assert f"--endpoint={node.admin_url}" in ended.stdout
    assert contents(node, "shared") == {"ann/k": b"old", "bob/k": b"new"}
    create(node, "private", {})
    ended = node.storectl("bucket", "rewind", "private", "--to=0s", target=target)
    assert ended.returncode == exits.FORBIDDEN


@pytest.mark.parametrize("kind", ["tiered", "deduplicated"])
def test_versions_whose_data_is_elsewhere_are_restored(node, tmp_path, kind):
    create(node, kind, {})
    if kind == "deduplicated":
        send_request(node.state, SetBucketDedup(kind, enabled=True))
    parts = [noise(5 << 20), noise(200_000)]
    upload(node, f"/{kind}/plain", parts, {})
    upload(node, f"/{kind}/secret", parts, {"x-amz-server-side-encryption": "AES256"})
    write(node, kind, {"single": parts[1]})
    old = contents(node, kind)
    etags = [tag.text for tag in send_s3(node.state, "GET", kind).xml().iter("ETag")]
    command = ("bucket", "rewind", kind, mark(), "--yes")
    with running_node(tmp_path, drives=1) as remote:
        if kind == "tiered":
            add_tier(node, "COLD", remote, "cold")
            move(node, kind, "COLD")
            send_s3(node.state, "DELETE", kind, query={"lifecycle": ""})
            assert "Nothing was changed" in text_output(node, *command)
        write(node, kind, dict.fromkeys(old))
        text_output(node, *command)
    assert contents(node, kind) == old
    listing = send_s3(node.state, "GET", kind).xml()
    assert [tag.text for tag in listing.iter("ETag")] == etags
    assert {name.text for name in listing.iter("StorageClass")} == {"STANDARD"}
    assert "Nothing was changed" in text_output(node, *command)


def test_the_new_versions_are_replicated(node, tmp_path):
    create(node, "source", {})
    with running_node(tmp_path, drives=1) as remote:
        create(remote, "copy", {})
        add_remote(node, "west", remote.endpoint, remote)
        ask(node, "PUT", "/source", REPLICATION, "replication", md5_header(REPLICATION))
        write(node, "source", {"k": b"old"})
        block_until(lambda: contents(remote, "copy") == {"k": b"old"}, 60)
        to = mark()
        write(node, "source", {"k": b"new", "added": b"new"})
        block_until(lambda: count_versions(remote, "copy") == 3, 60)
        text_output(node, "bucket", "rewind", "source", to, "--yes")
        block_until(lambda: count_versions(remote, "copy") == 5, 60)
        assert contents(remote, "copy") == {"k": b"old"}


def test_a_migrated_version_counts_from_its_arrival_also_after_a_crash(node):
    create(node, "migrated", {})
    node.kill()
    node.start()  # the hybrid clock leaps
    marks = {}
    for data in (b"first", b"second"):
        headers = {"x-amz-storectl-last-modified": "2020-01-01T00:00:00.000Z"}
        send_s3(node.state, "PUT", "migrated", "k", body=data, headers=headers)
        time.sleep(0.1)
        marks[data] = mark()
        time.sleep(0.1)
    for data, to in marks.items():
        text_output(node, "bucket", "rewind", "migrated", to, "--yes")
        assert contents(node, "migrated") == {"k": data}


@pytest.mark.parametrize("victim", ["command", "node"])
def test_a_rewind_that_is_killed_halfway_can_be_repeated(node, tmp_path, victim):
    keys = [f"{number:04}" for number in range(600)]  # two pages
    create(node, victim, dict.fromkeys(keys, b"old"))
    before_ms = send_request(node.state, PlanRewind(victim, ago_seconds=0)).to_ms
    command = ("bucket", "rewind", victim, mark(), "--yes", "--state", str(node.state))
    write(node, victim, dict.fromkeys(keys, b"new"))
    output = tmp_path / "output"
    process = ForkedProcess(command, os.environ, output, output)
    block_until(lambda: count_versions(node, victim) > 1200, 60)
    if victim == "node":
        node.kill()
        assert process.wait(60) == exits.UNREACHABLE
        node.start()
    else:
        process.kill()
    assert count_versions(node, victim) < 1800
    _, *continuation = shlex.split(re.search("continue with.*\n(.*)", output.read_text())[1])
    if victim == "node":  # a crash may have kept deletions out of the history
        versions = count_versions(node, victim)
        refused = run_forked([*continuation, "--yes"], os.environ)
        assert refused.returncode == exits.FAILED
        assert "--accept-gaps" in refused.stderr
        plan = send_request(node.state, PlanRewind(victim, to_ms=before_ms))
        with pytest.raises(AdminError, match="has a gap"):
            send_request(node.state, RewindBucket(victim, before_ms, plan.planned))
        assert count_versions(node, victim) == versions
        continuation.append("--accept-gaps")
    done = run_forked([*continuation, "--yes"], os.environ)
    assert done.returncode == exits.OK
    assert ("has a gap" in done.stdout) == (victim == "node")
    assert contents(node, victim) == dict.fromkeys(keys, b"old")
    assert count_versions(node, victim) == 1800
    run_printed(done.stdout, "To undo")  # this covers both runs
    assert contents(node, victim) == dict.fromkeys(keys, b"new")


def test_a_rewind_is_refused_if_the_name_of_its_snapshot_was_given_to_another(node):
    create(node, "renamed", {"k": b"planned"})
    send_request(node.state, CreateSnapshot("renamed", "good"))
    write(node, "renamed", {"k": b"other"})
    plan = send_request(node.state, PlanRewind("renamed", snapshot="good"))
    send_request(node.state, RemoveSnapshot("renamed", "good"))
    write(node, "renamed", {"k": None})
    send_request(node.state, CreateSnapshot("renamed", "good"))
    write(node, "renamed", {"k": b"present"})
    request = RewindBucket("renamed", plan.to_ms, plan.planned, snapshot="good")
    with pytest.raises(AdminError, match="make a new plan"):
        send_request(node.state, request)
    assert contents(node, "renamed") == {"k": b"present"}


def test_an_undo_names_no_key_that_only_a_snapshot_has_to_a_caller_who_may_not_read_that(
    node, monkeypatch
):
    create(node, "erased", {})
    send_request(node.state, CreateSnapshot("erased", "empty"))
    write(node, "erased", {"secret": b""})
    text_output(node, "bucket", "rewind", "erased", "--to-snapshot=empty", "--yes")
    _, temporary = send_request(node.state, ListSnapshots("erased")).buckets[0].snapshots
    versions = send_s3(node.state, "GET", "erased", query={"versions": ""}).xml()
    for version in versions.iter("VersionId"):
        send_s3(node.state, "DELETE", "erased", "secret", query={"versionId": version.text})
    target = act_as_user(node, monkeypatch, "eve", "erased", "erased/*")
    command = ("bucket", "rewind", "erased", f"--undo={temporary.name}", "--dry-run")
    ended = node.storectl(*command, target=target)
    assert ended.returncode == exits.FORBIDDEN
    assert "secret" not in ended.stdout

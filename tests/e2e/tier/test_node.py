"""Tiers with real processes: a node with a gateway, and another node as its remote."""

import json
import os
import random
import re
import shlex
import subprocess

import pytest

from cli import exits
from cli.client import call_node
from cluster.admin.api.buckets import ListBucketUsage, SetBucketDedup
from cluster.admin.api.remotes import ListRemotes
from tests.support.checkout import ROOT
from tests.support.e2e.node import NO_RESERVE, NodeProcess
from tests.support.e2e.real_clients import CLEAN_ENVIRONMENT, in_environment
from tests.support.tier.processes import (
    QUICK,
    add_remote,
    add_tier,
    ask,
    list_keys,
    move,
    run,
    transition_rule,
    upload,
)
from tests.support.waiting import block_until

pytestmark = [pytest.mark.e2e, pytest.mark.slow]
MIB = 1 << 20
DATA = random.Random(1).randbytes(6 * MIB)
SMALL = DATA[:700_000]
ENCRYPTED = {"x-amz-server-side-encryption": "AES256"}
VERSIONING = b"<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>"
RESTORE = b"<RestoreRequest><Days>2</Days></RestoreRequest>"


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    root = tmp_path_factory.mktemp("node")
    # The first daily scan begins within a hundredth of a day, and would move the versions that `tier run` is to count.
    (root / "config.toml").write_text(f"{QUICK}[s3]\nlifecycle_day_seconds = 1e8\n")
    settings = NO_RESERVE | {"STORECTL_NODE_WORKERS": "3", "STORECTL_DRIVE_READ_GRACE_SECONDS": "1"}
    arguments = ("--erasure=1+1", f"--config={root}/config.toml")
    started = NodeProcess(root, 2, "AKTIERS", "a-secret-for-tiers", arguments, settings)
    for number in 1, 2:
        started.drive(number).mkdir()
    started.start()
    yield started
    if started.process is not None:
        started.kill()


def head(node, path, query=""):
    headers = ask(node, "HEAD", path, b"", query, {"x-amz-checksum-mode": "ENABLED"})[0]
    return {name: text for name, text in headers.items() if not re.search("^date|-id$|id-2", name)}


def test_the_remote_of_a_tier_gets_another_address_only_by_force(node, remote):
    def change(url, *options):
        keys = f"--access-key={remote.access_key}", f"--secret-file={node.root}/remote.secret"
        return node.storectl("remote", "add", name, url, *keys, "--replace", *options)

    def find_url():
        return next(
            row.settings.url for row in call_node(node.state, ListRemotes()) if row.remote == name
        )

    name = "moved"
    add_tier(node, "MOVED", remote, name)
    alias = remote.endpoint.replace("127.0.0.1", "localhost")
    refused = change(alias)
    assert (refused.returncode, find_url()) == (exits.FAILED, remote.endpoint)
    assert "tier MOVED" in refused.stderr
    assert "tier MOVED" in run(node, "remote", "remove", name, "--force", status=exits.FAILED)
    assert change(remote.endpoint).returncode == 0
    assert (change(alias, "--force").returncode, find_url()) == (0, alias)


def test_a_bucket_that_expires_its_objects_becomes_no_tier(node, remote):
    add_tier(node, "KEPT", remote, "expiring")
    rule = "<Status>Enabled</Status><Filter><Prefix>tmp/</Prefix></Filter><Expiration><Days>9</Days></Expiration>"
    rules = f"<LifecycleConfiguration><Rule><ID>tidy</ID>{rule}</Rule></LifecycleConfiguration>"
    ask(remote, "PUT", "/expiring", rules.encode(), "lifecycle")
    command = "tier", "add", "LOST", "--remote=expiring", "--bucket=expiring"
    assert "'tidy'" in run(node, *command, "--prefix=tmp/", status=exits.CONFIG)
    run(node, *command, "--prefix=main/")


@pytest.mark.long
def test_a_tiered_object_reads_as_before_and_its_copy_is_deleted_with_it(node, remote):
    add_tier(node, "COLD", remote, "cold")
    ask(remote, "PUT", "/cold", VERSIONING, "versioning")
    ask(remote, "PUT", "/cold/of-someone-else", b"theirs")
    ask(node, "PUT", "/reads")
    ask(node, "PUT", "/reads/plain", SMALL)
    ask(node, "PUT", "/reads/small", SMALL[:5000])
    upload(node, "/reads/parts", [DATA[: 5 * MIB], DATA[5 * MIB :]], ENCRYPTED)
    before = {path: head(node, path) for path in ("/reads/plain", "/reads/parts")}
    refusal = ask(node, "PUT", "/reads", transition_rule("NONE"), "lifecycle", status=(400,))[1]
    assert b"InvalidStorageClass" in refusal
    assert "moved 2 versions" in move(node, "reads", "COLD")

    for path, headers in before.items():
        assert head(node, path) == headers | {"x-amz-storage-class": "COLD"}
    for query in ("list-type=2", "versions"):
        listing = ask(node, "GET", "/reads", query=query)[1].decode()
        assert re.findall("<StorageClass>(.*?)<", listing) == ["COLD", "COLD", "STANDARD"]
    assert ask(node, "GET", "/reads/parts")[1] == DATA
    assert ask(node, "GET", "/reads/parts", query="partNumber=2")[1] == DATA[5 * MIB :]
    for path, start, last in (("plain", 262_143, 262_144), ("parts", 4 * MIB, 5 * MIB + 9)):
        ranged = ask(node, "GET", f"/reads/{path}", headers={"range": f"bytes={start}-{last}"})
        assert ranged[1] == DATA[start : last + 1]
    ask(node, "PUT", "/reads/copy", headers={"x-amz-copy-source": "reads/parts"})
    assert "x-amz-storage-class" not in head(node, "/reads/copy")
    assert ask(node, "GET", "/reads/copy")[1] == DATA
    (usage,) = json.loads(run(node, "bucket", "usage", "reads", "--json"))
    assert usage["bytes"] - usage["tiered_bytes"] == len(DATA) + 5000

    names = {key: copy_of(node, "reads", key) for key in ("plain", "parts")}
    assert DATA[MIB : MIB + 64] not in ask(remote, "GET", f"/cold/{names['parts']}")[1]
    stored = bytearray(ask(remote, "GET", f"/cold/{names['plain']}")[1])
    stored[300_000] ^= 1
    ask(remote, "PUT", f"/cold/{names['plain']}", bytes(stored))
    ask(node, "GET", "/reads/plain", headers={"range": "bytes=299000-299009"}, status=(500,))
    assert ask(node, "GET", "/reads/plain", headers={"range": "bytes=0-9"})[1] == DATA[:10]

    assert "a lifecycle rule" in run(node, "tier", "remove", "COLD", status=exits.FAILED)
    ask(node, "DELETE", "/reads", query="lifecycle")
    assert "holds the data" in run(node, "tier", "remove", "COLD", status=exits.FAILED)
    assert "tier COLD" in run(node, "remote", "remove", "cold", status=exits.FAILED)
    ask(node, "PUT", "/reads/plain", b"overwritten")
    ask(node, "DELETE", "/reads/parts")
    block_until(lambda: list_keys(remote, "cold") == ["of-someone-else"])


@pytest.mark.long
def test_a_tiered_version_releases_its_shared_bodies_and_leaves_them_to_the_others(node, remote):
    def shared_bytes():
        return call_node(node.state, ListBucketUsage("twins"))[0].account_shared_bytes

    add_tier(node, "TWINS", remote, "twins")
    ask(node, "PUT", "/twins")
    call_node(node.state, SetBucketDedup("twins", enabled=True))
    ask(node, "PUT", "/twins/old/plain", SMALL)
    upload(node, "/twins/old/parts", [SMALL], {})
    ask(node, "PUT", "/twins/hot", SMALL)
    ask(node, "PUT", "/twins", transition_rule("TWINS", "old/"), "lifecycle")
    assert "moved 2 versions" in run(node, "tier", "run", "twins")
    ask(node, "PUT", "/twins/copy", headers={"x-amz-copy-source": "twins/old/parts"})
    block_until(lambda: shared_bytes() == 2 * len(SMALL))
    for key in "old/plain", "old/parts", "hot", "copy":
        assert ask(node, "GET", f"/twins/{key}")[1] == SMALL


def copy_of(node, bucket, key):
    return json.loads(run(node, "object", "inspect", bucket, key, "--json"))["version"]["copy"]


@pytest.mark.long
def test_a_remote_that_is_down_affects_only_the_data_that_it_holds(node, remote):
    add_tier(node, "GLACIER", remote, "glacier")
    ask(node, "PUT", "/locked", headers={"x-amz-bucket-object-lock-enabled": "true"})
    held = {"x-amz-object-lock-legal-hold": "ON"}

    def put(key, headers=None):
        return ask(node, "PUT", f"/locked/{key}", SMALL, headers=headers)[0]["x-amz-version-id"]

    old, _, gone, _ = put("key", held), put("key"), put("gone"), put("restored")
    assert "moved 4 versions" in move(node, "locked", "GLACIER")
    ask(node, "DELETE", "/locked/key", query=f"versionId={old}", status=(403,))
    ask(node, "POST", "/locked/restored", RESTORE, "restore", status=(202,))
    block_until(lambda: "expiry-date" in head(node, "/locked/restored")["x-amz-restore"])

    for query in ("list-type=2", "versions"):
        wanted = {"x-amz-optional-object-attributes": "RestoreStatus"}
        assert ask(node, "GET", "/locked", b"", query, wanted)[1].count(b"<RestoreExpiryDate>") == 1

    remote.kill()
    put("warm")
    ask(node, "GET", "/locked/key", status=(503,))
    ask(node, "DELETE", "/locked/gone", query=f"versionId={gone}")
    assert ask(node, "GET", "/locked/restored")[1] == ask(node, "GET", "/locked/warm")[1] == SMALL
    ask(node, "POST", "/locked/restored", RESTORE, "restore", status=(200,))
    ask(node, "POST", "/locked/warm", RESTORE, "restore", status=(403,))
    ask(node, "POST", "/locked/key", RESTORE, f"restore&versionId={old}", status=(202,))
    ask(node, "POST", "/locked/key", RESTORE, f"restore&versionId={old}", status=(409,))
    assert "is unavailable" in run(node, "tier", "run", "locked", status=exits.FAILED)
    ask(node, "DELETE", "/locked", query="lifecycle")

    remote.start()
    assert ask(node, "GET", "/locked/key")[1] == SMALL
    block_until(lambda: len(list_keys(remote, "glacier")) == 3)
    block_until(lambda: '"false"' in head(node, "/locked/key", f"versionId={old}")["x-amz-restore"])


def test_a_tier_is_tested_before_it_is_added(node, remote):
    add_tier(node, "TESTED", remote, "tested")
    for name, bucket, message in (
        ("OTHER", "missing", "NoSuchBucket"),
        ("lower", "tested", "capital letters"),
        ("TESTED", "elsewhere", "cannot be changed"),
    ):
        done = node.storectl("tier", "add", name, "--remote", "tested", "--bucket", bucket)
        assert done.returncode != 0
        assert message in done.stderr
    assert list_keys(remote, "tested") == []


@pytest.mark.long
def test_the_commands_of_the_guide(node, remote, tmp_path):
    guide = (ROOT / "docs/how-to/cold-tier.md").read_text().replace("COLD", "GUIDE")
    (tmp_path / "rules.json").write_text(re.search("```json\n(.*?)```", guide, re.DOTALL)[1])
    (tmp_path / "archive.secret").write_text(remote.secret_key)
    ask(remote, "PUT", "/cold-data")
    ask(node, "PUT", "/data")
    ask(node, "PUT", "/data/logs/2026.tar", SMALL)
    words = {
        "https://s3.example.com": remote.endpoint,
        "AKARCHIVE": remote.access_key,
        "archive.secret": str(tmp_path / "archive.secret"),
    }
    keys = {"AWS_ACCESS_KEY_ID": node.access_key, "AWS_SECRET_ACCESS_KEY": node.secret_key}
    defaults = {"AWS_DEFAULT_REGION": "us-east-1", "AWS_CONFIG_FILE": os.devnull}
    environment = CLEAN_ENVIRONMENT | keys | defaults
    output = ""
    for line in re.findall(r"^    \$ (.*)$", guide, re.MULTILINE):
        program, *arguments = (words.get(word, word) for word in shlex.split(line))
        if arguments[:2] == ["tier", "remove"]:
            block_until(lambda: not cleanups_of(node, "GUIDE"))
        if program == "storectl":
            output += run(node, *arguments)
        else:
            command = [in_environment("awscli", "aws"), "--endpoint-url", node.endpoint, *arguments]
            output += subprocess.check_output(command, env=environment, cwd=tmp_path, text=True)
    for wanted in ("moved 1 version", "on tiers", "on tier GUIDE as", "ongoing-request", "removed"):
        assert wanted in output
    assert list_keys(remote, "cold-data") == []


def cleanups_of(node, tier):
    tiers = json.loads(run(node, "tier", "list", "--json"))
    return next(one["cleanups"] for one in tiers if one["tier"] == tier)


@pytest.mark.long
def test_salvage_reads_tiered_versions_from_a_download(node, remote, tmp_path):
    add_tier(node, "RESCUED", remote, "rescued")
    ask(node, "PUT", "/lost")
    upload(node, "/lost/key", [SMALL], ENCRYPTED)
    move(node, "lost", "RESCUED")
    name = copy_of(node, "lost", "key")
    (tmp_path / "download" / name).parent.mkdir(parents=True)
    (tmp_path / "download" / name).write_bytes(ask(remote, "GET", f"/rescued/{name}")[1])
    assert node.stop() == 0
    try:
        salvage = "salvage", "--drives", f"{node.root}/drive{{1...2}}", "--bucket", "lost", "--to"
        assert name in run(node, *salvage, f"{tmp_path}/without", status=exits.FAILED)
        run(node, *salvage, f"{tmp_path}/with", "--tier-copies", f"{tmp_path}/download")
        assert (tmp_path / "with/objects/lost/key").read_bytes() == SMALL
    finally:
        node.start()


def test_the_store_itself_becomes_no_tier(node):
    ask(node, "PUT", "/own")
    add_remote(node, "itself", node)
    command = "tier", "add", "OWN", "--remote=itself", "--bucket=own"
    assert "leads to this store" in run(node, *command, status=exits.CONFIG)
    assert list_keys(node, "own") == []


def test_a_bucket_of_another_store_may_have_the_name_of_an_own_one(node, remote):
    ask(node, "PUT", "/namesake")
    add_tier(node, "NAMESAKE", remote, "namesake")


def test_a_bucket_with_object_lock_becomes_no_tier(node, remote):
    ask(remote, "PUT", "/locked", headers={"x-amz-bucket-object-lock-enabled": "true"})
    add_remote(node, "locked", remote)
    command = "tier", "add", "LOCKED", "--remote=locked", "--bucket=locked"
    assert "has object lock" in run(node, *command, status=exits.CONFIG)
    assert list_keys(remote, "locked") == []

"""What an operator sees of a cluster with gateways: the audit log, the feed, usage, and the commands for them."""

import base64
import json
import re
import signal
import time
import urllib.request
import zipfile
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path

import pytest

from cli import exits
from cli.client import send_request
from cluster.admin.api.feed import GetActivity, GetFeed
from s3.protocol.router import HEALTH
from tests.support.cli.audit_collector import running_collector
from tests.support.e2e.client import Client, connect_to
from tests.support.e2e.cluster import Place, running_cluster
from tests.support.e2e.node import NO_RESERVE, running_node
from tests.support.waiting import block_until

pytestmark = pytest.mark.e2e
WEBHOOK_TOKEN = "token-of-the-webhook"


@pytest.fixture(scope="module")
def collector():
    with running_collector() as server:
        yield server


@pytest.fixture(scope="module")
def cluster(tmp_path_factory, collector):
    root = tmp_path_factory.mktemp("observed")

    def place_of(number):
        settings = {
            "STORECTL_AUDIT_FILE": str(root / f"audit{number}"),
            "STORECTL_NODE_NAME": f"node{number}",
            "STORECTL_ADMIN_LISTEN": "127.0.0.1:0",
        }
        if number == 0:
            settings["STORECTL_AUDIT_WEBHOOK"] = collector.url
            settings["STORECTL_AUDIT_WEBHOOK_TOKEN_FILE"] = str(root / "token")
        return Place(settings=NO_RESERVE | settings)

    (root / "token").touch(0o600)
    (root / "token").write_text(WEBHOOK_TOKEN)
    with running_cluster(root, workers=2, place_of=place_of) as running:
        assert ask(running, 0, "PUT", "/seen") == 200
        yield running


def ask(cluster, number, method, path, body=b"", query=""):
    """Sends a request on a new connection, so that both processes of a node get some."""
    with closing(cluster.client(number)) as client:
        return client.ask(method, path, body, query)[0]


def audited(node, **wanted):
    """Waits for records with these fields in the node's audit file, and returns them."""

    def find():
        with Path(node.settings["STORECTL_AUDIT_FILE"]).open("rb") as file:
            records = [json.loads(line) for line in file if line.endswith(b"\n")]
        return [record for record in records if wanted.items() <= record.items()]

    block_until(find)
    return find()


@pytest.mark.long
def test_every_request_is_audited_and_any_node_shows_it_once(cluster):
    state, seen = cluster.nodes[0].state, []
    cursor = send_request(state, GetFeed(limit=0)).cursor
    send_request(state, GetActivity())
    keys = [f"all/{number}" for number in range(12)]
    for number, key in enumerate(keys):
        assert ask(cluster, number % 3, "PUT", f"/seen/{key}", b"12345") == 200

    def poll():
        nonlocal cursor
        page = send_request(state, GetFeed(cursor=cursor, prefix="all/"))
        cursor = page.cursor
        seen.extend((record.key, record.node_name) for record in page.records)
        return len(seen) >= len(keys) and not page.records

    block_until(poll)
    assert sorted(seen) == sorted((key, f"node{n % 3}") for n, key in enumerate(keys))
    activity = send_request(state, GetActivity())
    assert [(one.name, one.remote) for one in activity.clients] == [("root of root", "127.0.0.1")]
    assert [one.name for one in activity.buckets] == ["seen"]
    for number, key in enumerate(keys):
        node = cluster.nodes[number % 3]
        (record,) = audited(node, key=key, operation="PutObject")
        assert (record["status"], record["received_bytes"]) == (200, 5)
        assert (record["access_key"], record["node_name"]) == (node.access_key, f"node{number % 3}")
    (read,) = audited(cluster.nodes[0], action="admin:GetFeed")[:1]
    assert read["caller"].startswith("local:uid=")


def run(node, *arguments, status=exits.OK):
    done = node.storectl(*arguments)
    assert done.returncode == status, done.stdout + done.stderr
    return done.stdout if status == exits.OK else done.stdout + done.stderr


@pytest.fixture
def remote(cluster, monkeypatch):
    """Runs a command against the admin listener of the second node."""
    node = cluster.nodes[1]
    monkeypatch.setenv("STORECTL_ACCESS_KEY", node.access_key)
    monkeypatch.setenv("STORECTL_SECRET_KEY", node.secret_key)

    def run_remotely(*arguments, status=exits.OK):
        done = node.storectl(*arguments, target=("--endpoint", node.admin_url))
        assert done.returncode == status, done.stdout + done.stderr
        return done.stdout if status == exits.OK else done.stdout + done.stderr

    return run_remotely


@pytest.mark.long
def test_a_bucket_from_its_creation_to_its_removal(cluster, remote):
    remote("bucket", "create", "shared", "--versioning")
    assert "exists already" in remote("bucket", "create", "shared", status=exits.FAILED)
    upload, download = (remote("share", "shared", "a b+<c", *how) for how in (["--upload"], []))
    for body in (b"old", b"newer"):
        urllib.request.urlopen(urllib.request.Request(upload.strip(), body, method="PUT")).close()
    with urllib.request.urlopen(download.strip()) as response:
        assert response.read() == b"newer"
    assert ask(cluster, 2, "PUT", "/shared/bell\a", b"1") == 200
    with closing(cluster.client(0)) as client:
        for key in ("kept", "big one"):
            begun = client.ask("POST", f"/shared/{key}", query="uploads")[2].decode()
        (upload_id,) = re.findall("<UploadId>(.*)</UploadId>", begun)
        client.ask("PUT", "/shared/big one", bytes(9000), f"partNumber=1&uploadId={upload_id}")
    listed = json.loads(remote("uploads", "list", "--json"))
    assert [(one["key"], one["parts"], one["bytes"]) for one in listed] == [
        ("big one", 1, 9000),
        ("kept", 0, 0),
    ]
    assert json.loads(run(cluster.nodes[0], "uploads", "list", "--json")) == listed
    assert "0 uploads" in remote("uploads", "abort", "shared", "--older-than", "1h", "--yes")
    assert "1 upload " in remote("uploads", "abort", "shared", "big one", "--yes")
    usage = run(cluster.nodes[2], "bucket", "usage", "shared").splitlines()[1].split()
    assert " ".join(usage) == "shared root 2 3 0 1 9 B 6 B 3 B 0 B"
    assert "--force" in remote("bucket", "remove", "shared", status=exits.FAILED)
    assert "3 object versions" in remote(
        "bucket", "remove", "shared", "--force", status=exits.USAGE
    )
    remote("bucket", "remove", "shared", "--force", "--yes")
    remote("bucket", "usage", "shared", status=exits.NOT_FOUND)
    assert audited(cluster.nodes[1], kind="deletion", key="a b+<c")[0]["bucket"] == "shared"
    (removal,) = audited(cluster.nodes[1], operation="DeleteBucket", status=204)
    assert removal["access_key"] == cluster.nodes[1].access_key


def test_trace_and_top_show_the_requests_of_other_nodes(cluster, remote):
    with ThreadPoolExecutor(1) as pool:
        commands = pool.submit(
            lambda: (
                remote("trace", "--errors", "--bucket", "seen", "--count", "1"),
                remote("top", "--once", "--interval", "1"),
            )
        )
        while not commands.done():
            assert ask(cluster, 0, "HEAD", "/seen") == 200
            assert ask(cluster, 2, "GET", "/seen/no\x1bne") == 404
            time.sleep(0.1)
    trace, top = commands.result()
    assert re.fullmatch(
        r"\S+  node2  404 GetObject seen/no\\x1bne  root@127.0.0.1 .*NoSuchKey(  waited for .*)?\n",
        trace,
    )
    assert re.search(r"^root of root +127.0.0.1 ", top, re.MULTILINE)
    assert re.findall(r"^node\d", top, re.MULTILINE) == ["node0", "node1", "node2"]


def test_refused_admin_calls_are_audited_and_health_checks_are_not(cluster, remote, monkeypatch):
    node = cluster.nodes[1]
    assert ask(cluster, 1, "HEAD", "/seen") == 200
    run(node, "user", "add", "ann")
    pair = json.loads(run(node, "key", "create", "ann", "--json"))
    monkeypatch.setenv("STORECTL_ACCESS_KEY", pair["access_key"])
    remote("user", "list", status=exits.FORBIDDEN)
    monkeypatch.setenv("STORECTL_SECRET_KEY", pair["secret_key"])
    remote("user", "remove", "ann", status=exits.FORBIDDEN)
    (wrong,) = audited(node, action="admin:ListUsers")
    assert (wrong["status"], wrong["caller"], wrong["remote"]) == (401, "anonymous:", "127.0.0.1")
    (denied,) = audited(node, action="admin:RemoveUser")
    assert (denied["status"], denied["caller"]) == (403, "key:user/ann")
    assert "/-/" not in Path(node.settings["STORECTL_AUDIT_FILE"]).read_text()
    assert all(record["operation"] != HEALTH.operation for record in audited(node, kind="request"))


@pytest.mark.long
def test_no_secret_is_in_a_bundle_or_an_audit_log(cluster, collector, tmp_path):
    node, password = cluster.nodes[0], "a password of some length"
    (tmp_path / "password").touch(0o600)
    (tmp_path / "password").write_text(password)
    run(node, "user", "add", "bob")
    run(node, "user", "password", "bob", "--password-file", str(tmp_path / "password"))
    secrets = [node.secret_key, password, WEBHOOK_TOKEN, "hidden", cluster.token()]
    secrets.append(json.loads(run(node, "key", "create", "bob", "--json"))["secret_key"])
    assert ask(cluster, 0, "PUT", "/seen/shared") == 200
    link = run(node, "share", "seen", "shared").strip()
    urllib.request.urlopen(link).close()
    secrets += re.findall(r"(?:Signature|Security-Token)=([^&]+)", link)
    with closing(connect_to(node.admin_url, 60)) as connection:
        form = json.dumps({"user": "bob", "password": password})
        connection.request("POST", "/api/v1/session", form, {"x-storectl-console": "1"})
        secrets += re.findall("=([^;]+)", connection.getresponse().headers["set-cookie"])[:1]
    key = (node.state / "cluster.key").read_text().strip()
    secrets += [key, base64.b64encode(bytes.fromhex(key)).decode()]
    secrets += [(node.state / "node-key.pem").read_text().splitlines()[1]]

    findings = json.loads(node.storectl("doctor", "--json", "--bundle", str(tmp_path / "b")).stdout)
    with zipfile.ZipFile(tmp_path / "b") as bundle:
        assert bundle.read("problems.json") == b"{}"
        bundled = b"".join(map(bundle.read, bundle.namelist())).decode()
    assert all(text in bundled for text in ("admin:SetPassword", "listening", "audit.webhook"))
    block_until(lambda: any(one.get("action") == "admin:GetDiagnosis" for one in collector.records))
    assert collector.tokens == {f"Bearer {WEBHOOK_TOKEN}"}
    assert audited(node, action="admin:StartSession")[0]["status"] == 200
    written = (
        bundled
        + json.dumps(collector.records)
        + Path(node.settings["STORECTL_AUDIT_FILE"]).read_text()
    )
    assert [secret for secret in secrets if secret in written] == []

    shared = [one for one in findings["findings"] if "share one file system" in one["message"]]
    assert [one["node_name"] for one in shared] == ["node0", "node1", "node2"]


@pytest.mark.long
def test_doctor_learns_of_a_backup_on_another_node_and_of_a_dead_node(
    cluster, tmp_path, monkeypatch
):
    def findings(check):
        found = json.loads(cluster.nodes[0].storectl("doctor", "--json").stdout)["findings"]
        return [(one["severity"], one["node_name"]) for one in found if one["check"] == check]

    assert findings("backup") == [("warning", None)]
    monkeypatch.setenv("STORECTL_PASSPHRASE", "a long enough passphrase")
    run(cluster.nodes[1], "cluster", "backup", str(tmp_path / "backup"))
    assert findings("backup") == [("ok", None)]
    assert ask(cluster, 2, "GET", "/seen/last") == 404
    assert cluster.nodes[2].stop() == 0
    audited(cluster.nodes[2], key="last")
    assert findings("nodes") == [("error", "node2")]
    assert send_request(cluster.nodes[0].state, GetFeed()).unreachable == ["node2"]
    cluster.nodes[2].start()  # for the other tests
    cluster.wait_connected()


def test_a_reload_changes_the_log_level_and_starts_the_audit_log_in_all_processes(tmp_path):
    config, audit = tmp_path / "config.toml", tmp_path / "audit"
    config.write_text('[log]\nlevel = "warning"\n')
    with running_node(
        tmp_path, drives=1, arguments=("--config", str(config), "--workers=2")
    ) as node:
        config.write_text(f'[log]\nlevel = "debug"\n[audit]\nfile = "{audit}"\n')
        node.process.send_signal(signal.SIGHUP)
        node.wait_logged("SettingsReloaded")
        assert "listening" not in node.log.read_text()
        clients = [Client(node.endpoint, node.access_key, node.secret_key) for _ in range(4)]
        assert [client.ask("GET", "/")[0] for client in clients] == [200] * 4
        for client in clients:
            client.close()
        send_request(node.state, GetActivity())
        node.wait_logged("AdminRead action=admin:GetActivity")
        assert node.stop() == 0
    assert audit.read_text().count("ListBuckets") == 4

"""Real nodes that are started as MinIO is."""

import contextlib
import json
import os
import shutil
import socket
import subprocess
import sys

import httpx2
import pytest

from cli.client import send_request
from ext.notifications.api import AddTarget, TargetSettings
from tests.support.e2e.client import Client, trusting_context
from tests.support.e2e.cluster import free_port
from tests.support.e2e.forking import run_forked
from tests.support.e2e.node import NO_RESERVE
from tests.support.e2e.short_start import running_in
from tests.support.identity.provider import running_provider
from tests.support.migrate.stores import migrate
from tests.support.minio.importing import ImportingServer
from tests.support.minio.server_settings import ANY_PORTS, ROOT
from tests.support.notifications.receivers import Receiver, rules_xml
from tests.support.waiting import block_until

pytestmark = pytest.mark.e2e
ALLOW = {"STORECTL_ACCESS_ALLOW_WELL_KNOWN_KEYS": "true"}


def connect(node, keys=ROOT):
    return contextlib.closing(Client(node.endpoint, *keys.values()))


def test_the_variables_provide_buckets_and_a_webhook_and_a_restart_undoes_nothing(tmp_path):
    data, console = tmp_path / "data", free_port()
    (data / "made-by-mkdir").mkdir(parents=True)
    line = (
        "minio",
        "server",
        str(data),
        "--address=127.0.0.1:0",
        f"--console-address=127.0.0.1:{console}",
    )
    with Receiver() as hook:
        environment = ROOT | {
            "MINIO_DEFAULT_BUCKETS": "site:download,inbox",
            "MINIO_DOMAIN": "example.com",
            "MINIO_NOTIFY_WEBHOOK_ENABLE_PRIMARY": "on",
            "MINIO_NOTIFY_WEBHOOK_ENDPOINT_PRIMARY": hook.url,
            "MINIO_NOTIFY_WEBHOOK_AUTH_TOKEN_PRIMARY": "the-token",
            "MINIO_COMPRESSION_ENABLE": "on",
        }
        with running_in(data, line, environment) as node, connect(node) as s3:
            assert s3.ask("PUT", "/site", rules_xml("PRIMARY:webhook"), "notification")[0] == 200
            for bucket in ("site", "inbox", "made-by-mkdir"):
                assert s3.ask("PUT", f"/{bucket}/a", b"text")[0] == 200
            hook.records(1)
            assert hook.accepted[0].headers["authorization"] == "Bearer the-token"
            assert (
                httpx2.get(f"{node.endpoint}/a", headers={"host": "site.example.com"}).text
                == "text"
            )
            assert (
                httpx2.get(f"{node.endpoint}/site/a", headers={"host": "minio.example.com"}).text
                == "text"
            )
            assert httpx2.get(f"{node.endpoint}/inbox/a").status_code == 403
            assert httpx2.put(f"{node.endpoint}/site/b").status_code == 403
            assert httpx2.get(node.endpoint).status_code == 403
            browser = httpx2.get(node.endpoint, headers={"accept": "text/html"})
            assert browser.headers["location"] == node.admin_url
            assert httpx2.get(f"{node.admin_url}/minio/index.html").status_code == 200
            assert s3.ask("DELETE", "/site", query="policy")[0] == 204
        assert "MinioSettingUnused name=MINIO_COMPRESSION_ENABLE" in node.output()
        assert node.output().count("MinioSettingUnused") == 1

        changed = ROOT | {"MINIO_ROOT_PASSWORD": "another-password"}
        with (
            running_in(data, line, environment | changed) as node,
            connect(node) as old,
            connect(node, changed) as new,
        ):
            assert (old.ask("GET", "/site/a")[0], new.ask("GET", "/site/a")[0]) == (403, 200)
            assert httpx2.get(f"{node.endpoint}/site/a").status_code == 403
        assert "RootKeyPairReplaced" in node.output()
        assert "DeclarationRefused" not in node.output()


@pytest.mark.long
def test_a_former_root_password_returns_only_by_command_and_without_its_sessions(
    tmp_path, monkeypatch
):
    monkeypatch.setenv("STORECTL_PASSPHRASE", "a long passphrase")
    data = tmp_path / "data"
    line = ("server", str(data), *ANY_PORTS)
    with running_in(data, line, ROOT) as node:
        created = node.storectl("token", "create", "reader", "--allow=admin:ListUsers", "--json")
        bearer = {"authorization": f"Bearer {json.loads(created.stdout)['token']}"}
        assert httpx2.get(f"{node.admin_url}/api/v1/users", headers=bearer).status_code == 200
    with running_in(data, line, ROOT | {"MINIO_ROOT_PASSWORD": "another-password"}):
        pass
    with running_in(data, line, ROOT) as node, connect(node) as s3:
        adopt = "key", "rotate", "--root", "--configured"
        assert "former root key pair" in " ".join(node.storectl(*adopt).stderr.split())
        assert s3.ask("GET", "/")[0] == 403
        rotate = "cluster", "rotate", "master-key", f"--backup={tmp_path}/backup", "--yes"
        for command in rotate, adopt:
            done = node.storectl(*command)
            assert done.returncode == 0, done.stderr
        block_until(lambda: s3.ask("GET", "/")[0] == 200)
        assert httpx2.get(f"{node.admin_url}/api/v1/users", headers=bearer).status_code == 401


def webhook(name, url, token=""):
    values = {"ENABLE": "on", "ENDPOINT": url, "AUTH_TOKEN": token}
    return {f"MINIO_NOTIFY_WEBHOOK_{key}_{name}": value for key, value in values.items()}


def names_in(node, command, field):
    return [one[field] for one in json.loads(node.storectl(command, "list", "--json").stdout)]


@pytest.mark.long
def test_a_target_and_its_secrets_are_removed_with_their_variables(tmp_path):
    data = tmp_path / "data"
    line, plain = ("server", str(data), *ANY_PORTS), ROOT | {"MINIO_DEFAULT_BUCKETS": "inbox"}
    with Receiver() as old, Receiver() as new:
        both = webhook("KEPT", f"{old.url}?code=1", "old-token") | webhook("GONE", old.url)
        both |= webhook("REFUSED", "no-url")
        with running_in(data, line, plain | both) as node, connect(node) as s3:
            rules = rules_xml("KEPT:webhook", "GONE:webhook")
            assert s3.ask("PUT", "/inbox", rules, "notification")[0] == 200

        with running_in(data, line, plain | webhook("KEPT", new.url)) as node, connect(node) as s3:
            block_until(lambda: "storectl target remove GONE --force" in node.output())
            assert b"GONE" in s3.ask("GET", "/inbox", query="notification")[2]
            s3.ask("PUT", "/inbox/a")
            new.records(1)
            assert "authorization" not in new.accepted[0].headers
            block_until(lambda: "variables are off or gone" in node.output())
            node.storectl("target", "remove", "GONE", "--force").check_returncode()

        with running_in(data, line, plain | webhook("KEPT", new.url)):
            own = AddTarget("GONE", TargetSettings(kind="webhook", url=old.url))
            send_request(data / "storectl-state", own)
        assert not old.accepted

        with running_in(data, line, plain) as node:
            assert names_in(node, "target", "name") == ["GONE", "KEPT"]


@pytest.mark.parametrize("command", ["node start ", "server --address=:0 http://node{1...2}"])
def test_a_volume_of_minio_that_is_not_imported_is_not_touched(tmp_path, command):
    (tmp_path / "data2/.minio.sys").mkdir(parents=True)
    member = {"STORECTL_CLUSTER_SECRET": "ab" * 32, "STORECTL_NODE_PEER_ADDRESS": "node1:4000"}
    done = run_forked(f"{command}{tmp_path}/data{{1...2}}".split(), os.environ | ROOT | member)
    assert done.returncode == 3
    assert "storectl migrate" in done.stderr
    assert [path.name for path in tmp_path.rglob("*")] == ["data2", ".minio.sys"]


@pytest.mark.parametrize(
    "password", ["minioadmin", pytest.param("minio123", marks=pytest.mark.long)]
)
def test_a_well_known_password_that_is_given_is_a_warning_until_it_is_replaced(tmp_path, password):
    data, keys = tmp_path / "data", ROOT | {"MINIO_ROOT_PASSWORD": password}
    with (
        running_in(data, ("server", str(data), *ANY_PORTS), keys) as node,
        connect(node, keys) as s3,
    ):
        assert s3.ask("GET", "/")[0] == 200
        assert "well-known" in node.storectl("cluster", "status", "--json").stdout
        node.storectl("key", "rotate", "--root").check_returncode()
        assert "well-known" not in node.storectl("cluster", "status", "--json").stdout
        block_until(lambda: f"API: {node.endpoint}\n" in node.output())
    assert "RootSecretWellKnown" in node.output()
    assert password not in node.output()


# Runs storectl, but stops before it loads Trio until its input ends.
PAUSED = """
import sys
sys.addaudithook(lambda name, args: name == "import" and args[0] == "trio" and (print(flush=True), sys.stdin.read()))
from storectl.__main__ import main
main()
"""


@pytest.mark.long
def test_the_port_opens_before_the_node_is_loaded_and_closes_before_it_ends(tmp_path):
    address = ("127.0.0.1", free_port())
    command = [
        sys.executable,
        "-c",
        PAUSED,
        "server",
        tmp_path,
        f"--address=127.0.0.1:{address[1]}",
    ]
    settings = {
        "MINIO_BROWSER": "off",
        "MINIO_DEFAULT_BUCKETS": "inbox:upload",
        "STORECTL_NODE_WORKERS": "2",
    }
    environment = os.environ | ROOT | NO_RESERVE | settings

    def is_refused():
        with socket.socket() as probe:
            return probe.connect_ex(address) != 0

    with subprocess.Popen(
        command, env=environment, stdin=subprocess.PIPE, stdout=subprocess.PIPE
    ) as node:
        try:
            node.stdout.readline()
            with socket.create_connection(address, 120) as early:
                early.sendall(
                    b"PUT /inbox/a HTTP/1.1\r\nhost: a\r\ncontent-length: 1\r\nexpect: 100-continue\r\n\r\n"
                )
                node.stdin.close()
                assert early.recv(1000).startswith(b"HTTP/1.1 100")
                block_until((tmp_path / "storectl-state/endpoint.json").exists)
                node.terminate()
                block_until(is_refused)
                early.sendall(b"x")
                assert early.recv(1000).startswith(b"HTTP/1.1 200")
            assert node.wait(120) == 0
        finally:
            node.kill()


def test_a_directory_that_is_made_after_the_start_becomes_a_bucket_once(tmp_path):
    data = tmp_path / "data"
    (data / "before").mkdir(parents=True)
    with running_in(data, ("server", str(data), *ANY_PORTS), ROOT) as node, connect(node) as s3:
        (data / "a-file").touch()
        (data / "No_Bucket").mkdir()
        for deleted, made in (("before", "first"), ("first", "second")):
            assert s3.ask("DELETE", f"/{deleted}")[0] == 204
            (data / made).mkdir()
            block_until(lambda made=made: s3.ask("HEAD", f"/{made}")[0] == 200)
        assert s3.ask("GET", "/")[2].count(b"<Name>") == 1
    assert "DeclarationRefused" not in node.output()


@pytest.mark.long
def test_a_well_known_secret_that_is_not_given_works_only_while_the_setting_allows_it(tmp_path):
    data, defaults = tmp_path / "data", dict.fromkeys(ROOT, "minioadmin")
    line = ("server", str(data), *ANY_PORTS)
    with running_in(data, line, {}) as node, connect(node, defaults) as s3:
        status, _, body = s3.ask("GET", "/")
        assert (status, b"MINIO_ROOT_PASSWORD" in body) == (403, True)
    assert "MinioRootMissing" in node.output()
    with running_in(data, line, defaults) as node, connect(node, defaults) as s3:
        assert s3.ask("GET", "/")[0] == 200
    with running_in(data, line, ALLOW) as node, connect(node, defaults) as s3:
        assert s3.ask("GET", "/")[0] == 200
    assert "RootSecretWellKnown" in node.output()
    done = run_forked(line, os.environ)
    assert (done.returncode, "well-known" in done.stderr) == (3, True)


@pytest.mark.long
def test_four_volumes_outlast_the_loss_of_the_one_with_the_state(tmp_path):
    line, body = ("server", f"{tmp_path}/data{{1...4}}", *ANY_PORTS), os.urandom(300_000)
    with running_in(tmp_path / "data1", line, ROOT) as node, connect(node) as s3:
        assert s3.ask("PUT", "/bucket")[0] == s3.ask("PUT", "/bucket/a", body)[0] == 200
    shutil.rmtree(tmp_path / "data1")
    with running_in(tmp_path / "data1", line, ROOT) as node, connect(node) as s3:
        assert s3.ask("GET", "/bucket/a")[2] == body


@pytest.mark.long
def test_the_directory_of_certificates_turns_on_https_and_adds_authorities(tmp_path, certificates):
    (tmp_path / "certs/CAs").mkdir(parents=True)
    for ours, theirs in (
        ("cert.pem", "public.crt"),
        ("key.pem", "private.key"),
        ("cert.pem", "CAs/ca.crt"),
    ):
        shutil.copy(certificates / ours, tmp_path / "certs" / theirs)
    line = ("server", str(tmp_path / "data"), "--certs-dir", str(tmp_path / "certs"), *ANY_PORTS)
    with Receiver(tls=certificates) as hook:
        hooked = {"MINIO_NOTIFY_WEBHOOK_ENABLE": "on", "MINIO_NOTIFY_WEBHOOK_ENDPOINT": hook.url}
        with running_in(tmp_path / "data", line, ROOT | hooked) as node:
            assert node.endpoint.startswith("https://")
            assert httpx2.get(
                f"{node.endpoint}/minio/health/live", verify=trusting_context()
            ).is_success
            node.storectl("target", "test", "_").check_returncode()
            assert hook.keys() == ["s3:TestEvent"]


@pytest.mark.long
@pytest.mark.parametrize("has_role", [False, True])
def test_the_provider_returns_to_the_callback_that_minio_has(tmp_path, has_role):
    with running_provider(tmp_path) as provider:
        provider.set_claims("ann", rights="readwrite")
        environment = ROOT | {
            "MINIO_IDENTITY_OPENID_CONFIG_URL": f"{provider.issuer}/.well-known/openid-configuration",
            "MINIO_IDENTITY_OPENID_CLIENT_ID": "minio",
            "MINIO_IDENTITY_OPENID_CLIENT_SECRET": "the client secret",
            "MINIO_IDENTITY_OPENID_SCOPES": "openid,profile,email",
        }
        environment |= (
            {"MINIO_IDENTITY_OPENID_ROLE_POLICY": "readonly"}
            if has_role
            else {"MINIO_IDENTITY_OPENID_CLAIM_NAME": "rights"}
        )
        line = ("server", str(tmp_path / "data"), *ANY_PORTS)
        with running_in(tmp_path / "data", line, environment) as node, httpx2.Client() as browser:
            start = browser.get(f"{node.admin_url}/api/v1/oidc/openid/start")
            back = provider.authorize(start.headers["location"], "ann")
            assert str(back).startswith(f"{node.admin_url}/oauth_callback?")
            assert str(browser.get(back, follow_redirects=True).url) == f"{node.admin_url}/"
            (listed,) = json.loads(node.storectl("oidc", "list", "--json").stdout)
            assert listed["has_client_secret"]
    assert "ProviderSignedIn" in node.output()
    assert "MinioSettingUnused" not in node.output()


@pytest.mark.long
def test_a_provider_and_its_secret_are_removed_with_their_variables(tmp_path):
    data = tmp_path / "data"
    line = ("server", str(data), *ANY_PORTS)
    with running_provider(tmp_path) as provider:
        public = {
            "MINIO_IDENTITY_OPENID_CONFIG_URL": f"{provider.issuer}/.well-known/openid-configuration",
            "MINIO_IDENTITY_OPENID_CLIENT_ID": "minio",
        }
        for variables, has_secret in (
            (public | {"MINIO_IDENTITY_OPENID_CLIENT_SECRET": "the client secret"}, [True]),
            (public, [False]),
            (public | {"MINIO_IDENTITY_OPENID_ENABLE": "off"}, []),
        ):
            with running_in(data, line, ROOT | variables) as node:
                assert names_in(node, "oidc", "has_client_secret") == has_secret


@pytest.mark.long
def test_the_operator_decides_on_leading_slashes_and_a_migration_carries_that_over(tmp_path):
    for name in "old", "new":
        (tmp_path / name / "data").mkdir(parents=True)
    old = ImportingServer([tmp_path / "old/data"], access_key="root/with+slash")
    new = ImportingServer([tmp_path / "new/data"])
    with old.serving(), new.serving():
        for bucket in "keeps", "drops":
            assert old.ask("PUT", f"/{bucket}")[0] == 200
        old.storectl("bucket", "slashes", "keeps", "keep").check_returncode()
        for path in "/keeps/a", "/keeps//a", "/drops/a":
            assert old.ask("PUT", path, path.encode())[0] == 200
        assert "reach" in old.storectl("bucket", "slashes", "keeps", "drop").stderr
        migrate(old, new)
        bodies = [new.ask("GET", path)[1] for path in ("/keeps/a", "/keeps//a", "/drops//a")]
        assert bodies == [b"/keeps/a", b"/keeps//a", b"/drops/a"]


@pytest.mark.long
def test_the_only_drive_gets_advice_that_works_when_its_external_index_is_lost(tmp_path):
    server = ImportingServer([tmp_path / "data"])
    (ssd := tmp_path / "ssd").mkdir()
    with server.serving(STORECTL_NODE_INDEX_DIRECTORIES=str(ssd)):
        server.ask("PUT", "/photos")
        server.ask("PUT", "/photos/key", b"data")
        server.storectl("drive", "move-index", "--yes", "--force").check_returncode()
    shutil.rmtree(ssd)
    with server.started() as process:
        server.wait_for("NodeWaits", process)
    link = tmp_path / "data/storectl-drive/meta.db"
    assert f"delete the link {link}," in server.log.read_text()
    link.unlink()
    with server.serving():
        assert server.ask("GET", "/photos/key") == (200, b"data")

"""Every client trusts an authority from a plain `openssl req -x509`, and says why it does not trust a server."""

import contextlib
import os
import shutil
import subprocess
import warnings

import pytest
import trio

from cluster.access.key_server import KeyServerError
from ext.audit.targets import AuditWebhook
from ext.identity.ldap.errors import DirectoryDownError
from ext.key_server.endpoint import KeyServerEndpoint
from ext.otel.sdk import make_session
from tests.support.checkout import ROOT
from tests.support.e2e.cluster import free_port
from tests.support.e2e.forking import run_forked
from tests.support.e2e.node import running_node
from tests.support.identity.slapd import running_slapd
from tests.support.notifications.receivers import running_server
from tests.support.programs import require

with warnings.catch_warnings(action="ignore", category=DeprecationWarning):  # of pyasn1
    from ext.identity.ldap.connection import LdapConnection

pytestmark = pytest.mark.interop
UNTRUSTED = "unable to get local issuer certificate"
RECIPE = """
key="-newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes"
openssl req -x509 $key -keyout ca.key -out ca.pem -subj /CN=Office
openssl req $key -keyout key.pem -out request.pem -subj /CN=server
echo subjectAltName=IP:127.0.0.1 > names
openssl x509 -req -in request.pem -CA ca.pem -CAkey ca.key -CAcreateserial -extfile names -out cert.pem
"""
REDIS = """
--bind 127.0.0.1 --port 0 --tls-port {port} --tls-cert-file cert.pem --tls-key-file key.pem --tls-auth-clients no
"""
NGINX = """
daemon off; master_process off; pid nginx.pid; events {{}}
http {{
  access_log off; client_body_temp_path .; proxy_temp_path .; fastcgi_temp_path .; uwsgi_temp_path .; scgi_temp_path .;
  server {{
    listen 127.0.0.1:{port} ssl; ssl_certificate cert.pem; ssl_certificate_key key.pem;
    return 200 '{{}}';
  }}
}}
"""


@pytest.fixture(scope="module")
def files(tmp_path_factory):
    directory = tmp_path_factory.mktemp("authority")
    subprocess.run(["sh", "-ec", RECIPE], cwd=directory, check=True, capture_output=True)
    return directory


@pytest.fixture(scope="module")
def node(files):
    settings = {
        "STORECTL_S3_TLS_CERTIFICATE": f"{files}/cert.pem",
        "STORECTL_S3_TLS_KEY": f"{files}/key.pem",
        "STORECTL_ADMIN_LISTEN": "127.0.0.1:0",
    }
    with running_node(files / "node", drives=1, settings=settings) as node:
        (files / "secret").write_text(node.secret_key)
        yield node


@pytest.fixture(scope="module")
def nginx(files):
    port = free_port()
    (files / "nginx.conf").write_text(NGINX.format(port=port))
    command = require("nginx"), "-p", files, "-c", "nginx.conf", "-e", "stderr"
    with running_server(port, files, *command):
        yield f"https://127.0.0.1:{port}"


def probe(node, kind, *target):
    """Adds a target, and returns the error output of its test."""
    added = node.storectl("target", "add", kind, kind, *target, "--replace")
    assert added.returncode == 0, added.stderr
    tested = node.storectl("target", "test", kind)
    assert bool(tested.returncode) == bool(tested.stderr)
    return " ".join(tested.stderr.split())


def test_a_webhook(node, nginx, files):
    trust = f"--trust={files}/ca.pem"
    assert probe(node, "webhook", nginx, trust) == ""
    assert UNTRUSTED in probe(node, "webhook", nginx)
    other_name = nginx.replace("127.0.0.1", "localhost")
    assert "not valid for 'localhost'" in probe(node, "webhook", other_name, trust)


@pytest.mark.parametrize(
    ("kind", "scheme", "command"),
    [
        ("nats", "tls", "-a 127.0.0.1 -p {port} --tls --tlscert=cert.pem --tlskey=key.pem"),
        ("redis", "rediss", REDIS),
    ],
)
def test_a_queue(node, files, kind, scheme, command):
    port = free_port()
    target = kind, f"{scheme}://127.0.0.1:{port}", "--topic=events"
    with running_server(port, files, require(f"{kind}-server"), *command.format(port=port).split()):
        assert probe(node, *target, f"--trust={files}/ca.pem") == ""
        assert UNTRUSTED in probe(node, *target)


def test_kafka_names_the_failure_of_its_handshake(node, nginx):
    url = nginx.replace("https", "kafkas")
    assert "certificate verify failed" in probe(node, "kafka", url, "--topic=events")


def test_a_port_without_tls(node, files):
    port = free_port()
    with running_server(port, files, require("nats-server"), "-a", "127.0.0.1", "-p", port):
        assert "does not speak TLS" in probe(node, "webhook", f"https://127.0.0.1:{port}")


def test_a_remote(node, files):
    keys = f"--access-key={node.access_key}", f"--secret-file={files}/secret"
    command = "remote", "add", "self", node.endpoint, *keys, "--replace"
    assert UNTRUSTED in " ".join(node.storectl(*command).stderr.split())
    assert node.storectl(*command, f"--trust={files}/ca.pem").stderr == ""


def test_a_provider(node, nginx, files):
    command = "oidc", "set", "sso", f"--issuer={nginx}", "--audience=app"
    assert UNTRUSTED in " ".join(node.storectl(*command).stderr.split())
    trusting = node.storectl(*command, f"--issuer-ca-file={files}/ca.pem")
    assert "missing required field `issuer`" in " ".join(trusting.stderr.split())


def test_the_command_line(node, files):
    keys = {"STORECTL_ACCESS_KEY": node.access_key, "STORECTL_SECRET_KEY": node.secret_key}
    command = "user", "list", f"--endpoint={node.admin_url}"
    assert UNTRUSTED in run_forked(command, os.environ | keys).stderr
    assert run_forked([*command, f"--ca-file={files}/ca.pem"], os.environ | keys).returncode == 0


def test_the_audit_log(nginx, files, monkeypatch):
    with (
        pytest.raises(OSError, match=UNTRUSTED),
        contextlib.closing(AuditWebhook(nginx, "")) as hook,
    ):
        hook.write(b"{}\n")
    monkeypatch.setenv("SSL_CERT_FILE", f"{files}/ca.pem")
    with contextlib.closing(AuditWebhook(nginx, "")) as hook:
        hook.write(b"{}\n")


def test_opentelemetry(nginx, files):
    with make_session() as session:
        with pytest.raises(OSError, match=UNTRUSTED):
            session.post(nginx)
        assert session.post(nginx, verify=f"{files}/ca.pem").ok


async def test_a_directory(files, tmp_path):
    with running_slapd(tmp_path) as slapd:
        slapd.stop()
        for name in "cert.pem", "key.pem":
            shutil.copy(files / name, tmp_path)
        slapd.start()
        for url in slapd.url, slapd.tls_url:
            with pytest.raises(DirectoryDownError, match=UNTRUSTED):
                await trio.to_thread.run_sync(
                    LdapConnection, url, slapd.settings(ca_certificates="")
                )
            trusting = slapd.settings(ca_certificates=(files / "ca.pem").read_text())
            (await trio.to_thread.run_sync(LdapConnection, url, trusting)).close()


async def test_vault(files, tmp_path):
    port = free_port()
    listener = f'address="127.0.0.1:{port}" tls_cert_file="{files}/cert.pem" tls_key_file="{files}/key.pem"'
    (tmp_path / "vault.hcl").write_text(
        f'disable_mlock=true\nstorage "inmem" {{}}\nlistener "tcp" {{ {listener} }}'
    )
    url = f"https://127.0.0.1:{port}"
    command = ROOT / ".cache/key-servers/bin/vault", "server", "-config=vault.hcl"
    with running_server(port, tmp_path, *command):
        for ca_file, answer in ("", UNTRUSTED), (f"{files}/ca.pem", "Vault is sealed"):
            with pytest.raises(KeyServerError, match=answer):
                await KeyServerEndpoint(url, ca_file).post("/v1/transit/encrypt/a", {}, b"{}", dict)

"""A node on real hosts: file modes of containers, NAS volumes, IPv6, SIGHUP and systemd."""

import os
import secrets
import signal
import socket
import ssl
import subprocess
from contextlib import closing, contextmanager
from http.client import HTTPSConnection

import pytest
from cryptography.hazmat.primitives.serialization import Encoding

from cli import exits
from tests.support.certificates import make_files
from tests.support.e2e.client import Client
from tests.support.e2e.cluster import free_port, is_ready
from tests.support.e2e.node import NO_RESERVE, READY_SECONDS, NodeProcess
from tests.support.ipv6 import needs_ipv6
from tests.support.waiting import block_until

pytestmark = pytest.mark.e2e


@contextmanager
def new_node(root, *arguments, **changes):
    """A node of two drives that has not been started yet. It is killed at the end."""
    root.mkdir(exist_ok=True)
    node = NodeProcess(root, 2, "AKHOSTS", secrets.token_hex(20), arguments, **changes)
    try:
        yield node
    finally:
        if node.process is not None:
            node.kill()


def ask(node, method, path, body=b"", endpoint=None):
    with closing(Client(endpoint or node.endpoint, node.access_key, node.secret_key)) as client:
        status, _, answer = client.ask(method, path, body)
        return status, answer


def test_a_node_restarts_with_the_file_modes_of_kubernetes_on_volumes_of_a_nas(tmp_path):
    secret, body = tmp_path / "secret", os.urandom(100_000)
    given = {"STORECTL_ROOT_ACCESS_KEY": "AKHOSTS", "STORECTL_ROOT_SECRET_KEY_FILE": str(secret)}
    with new_node(tmp_path, "--workers=2", settings=NO_RESERVE | given, gives_keys=False) as node:
        secret.write_text(node.secret_key)
        secret.chmod(0o444)
        snapshots = [node.drive(1) / ".snapshot", node.drive(2) / "@eaDir"]
        for directory in snapshots:
            directory.mkdir(parents=True)
        node.start()
        node.wait_logged(f"other users can read the secret in {secret}")
        assert ask(node, "PUT", "/bucket")[0] == ask(node, "PUT", "/bucket/key", body)[0] == 200
        assert node.stop() == 0

        secret.chmod(0o440)
        subprocess.run(["chmod", "-R", "g+rwX", tmp_path], check=True)
        node.start()
        assert ask(node, "GET", "/bucket/key") == (200, body)
        assert node.stop() == 0
        assert "SecretExposed" not in node.log.read_text()
        assert (node.state / "cluster.key").stat().st_mode & 0o077 == 0
        assert all(directory.stat().st_mode & 0o070 for directory in snapshots)


@pytest.mark.skipif(os.geteuid() != 0, reason="the test is about root")
def test_root_starts_the_store_of_another_user_only_when_told_to(tmp_path):
    with new_node(tmp_path) as node:
        node.start()
        assert node.stop() == 0
        subprocess.run(["chown", "-R", "54321", *tmp_path.iterdir()], check=True)
        node.start(wait=False)
        assert node.process.wait(60) == exits.CONFIG
        assert "--allow-root" in node.log.read_text()
        node.process, node.arguments = None, ("--allow-root",)
        node.start()
        assert ask(node, "PUT", "/bucket")[0] == 200


@pytest.mark.long
@needs_ipv6
def test_clients_and_peers_connect_over_ipv4_and_ipv6(tmp_path):
    port = free_port()
    first_options = (f"--peer-listen=:{port}", f"--peer-address=[::1]:{port}", "--bootstrap=1")
    with new_node(tmp_path / "first", *first_options, host="") as first:
        first.start()
        s3_port = first.endpoint.rpartition(":")[2]
        assert ask(first, "PUT", "/bucket", endpoint=f"http://[::1]:{s3_port}")[0] == 200
        assert ask(first, "PUT", "/bucket/key", b"data", f"http://127.0.0.1:{s3_port}")[0] == 200
        token = tmp_path / "token"
        token.write_text(first.storectl("node", "token").stdout)
        options = (f"--peer-listen=127.0.0.1:{free_port()}", f"--seed=127.0.0.1:{port}")
        with new_node(tmp_path / "second", *options, f"--token-file={token}") as second:
            second.secret_key = first.secret_key
            second.start()
            block_until(lambda: is_ready(second))
            assert ask(second, "GET", "/bucket/key") == (200, b"data")


@pytest.mark.long
@pytest.mark.parametrize("workers", [1, 2])
def test_sighup_reloads_the_certificate_and_the_reloadable_settings(tmp_path, workers):
    file = tmp_path / "storectl.toml"

    def configure(name, more=""):
        (tmp_path / name).mkdir()
        certificate = make_files(tmp_path / name)
        paths = (
            f'tls_certificate = "{tmp_path / name}/cert.pem"\ntls_key = "{tmp_path / name}/key.pem"'
        )
        file.write_text(f"[s3]\n{paths}\n{more}")
        return certificate.public_bytes(Encoding.DER)

    def connect():
        """Returns the certificate of the node, and the statuses of three requests in a row."""
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
        host = node.endpoint.removeprefix("https://")
        with closing(HTTPSConnection(host, context=context, timeout=60)) as connection:
            statuses = []
            for _ in range(3):
                connection.request("GET", "/")
                with connection.getresponse() as answer:
                    statuses.append((answer.status, answer.read())[0])
            return connection.sock.getpeercert(binary_form=True), statuses

    old = configure("old")
    with new_node(tmp_path, f"--config={file}", f"--workers={workers}") as node:
        node.start()
        assert connect() == (old, [403] * 3)

        new = configure(
            "new", "requests_per_address = 0.01\nregion = 'far'\n[log]\nformat = 'json'"
        )
        node.process.send_signal(signal.SIGHUP)
        node.wait_logged('"needs_restart": "s3.region"')
        block_until(lambda: node.log.read_text().count("CertificateRead") == workers)
        assert connect() == (new, [403, 503, 503])
        assert [connect() for _ in range(2 * workers)] == [(new, [503] * 3)] * 2 * workers

        file.write_text("[s3]\nmisspelt = 1")
        node.process.send_signal(signal.SIGHUP)
        node.wait_logged("unknown setting s3.misspelt")
        assert connect() == (new, [503] * 3)
        assert node.stop() == 0


@pytest.mark.parametrize("workers", [1, 2])
def test_systemd_is_notified_when_the_node_is_ready(tmp_path, workers):
    name = f"storectl-test-{secrets.token_hex(8)}"
    settings = NO_RESERVE | {"NOTIFY_SOCKET": f"@{name}"}
    with (
        socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd,
        new_node(tmp_path, f"--workers={workers}", settings=settings) as node,
    ):
        systemd.bind(f"\0{name}")
        systemd.settimeout(READY_SECONDS)
        node.start(wait=False)
        assert systemd.recv(4096) == b"STATUS=starting"
        node.process.send_signal(signal.SIGHUP)  # a node that is still starting survives it, too
        news = (
            one for one in iter(lambda: systemd.recv(4096), b"") if not one.startswith(b"STATUS")
        )
        assert next(news) == b"READY=1\nSTATUS=ready"
        assert is_ready(node)
        assert node.stop() == 0
        assert next(news).startswith(b"STOPPING=1")

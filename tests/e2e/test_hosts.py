"""A node on real hosts: file modes of containers, NAS volumes, IPv6, SIGHUP and systemd."""

import os
import secrets
import subprocess
from contextlib import closing, contextmanager

import pytest

from cli import exits
from tests.e2e.client import Client
from tests.e2e.node import NO_RESERVE, NodeProcess

pytestmark = pytest.mark.e2e


@contextmanager
def new_node(root, *arguments, **changes):
    """A node of two drives that has not been started yet. It is killed at the end."""
    node = NodeProcess(root, 2, "AKHOSTS", secrets.token_urlsafe(30), arguments, **changes)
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

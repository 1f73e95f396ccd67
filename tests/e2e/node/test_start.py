"""First starts, restarts, and refused starts with their advice."""

import os
import shutil
import socket

import pytest
from msgspec.structs import replace

from cli import exits
from tests.support.e2e.client import Client
from tests.support.e2e.node import NO_RESERVE, NodeProcess, running_node

pytestmark = pytest.mark.e2e


def refused(node: NodeProcess) -> tuple[int, str]:
    node.start(wait=False)
    status = node.process.wait(timeout=120)
    node.process = None
    return status, node.log.read_text()


def test_an_empty_store_takes_little_space(tmp_path):
    with running_node(tmp_path) as node:
        paths = (path for number in range(1, 7) for path in node.drive(number).rglob("*"))
        assert sum(path.stat().st_blocks * 512 for path in paths) < 100 << 20


def test_a_restart_finds_the_existing_data(tmp_path):
    with running_node(tmp_path, drives=1) as node:
        client = Client(node.endpoint, node.access_key, node.secret_key)
        client.ask("PUT", "/kept")
        client.ask("PUT", "/kept/key", b"value")
        assert node.stop() == 0
        client.close()
        node.start()
        client = Client(node.endpoint, node.access_key, node.secret_key)
        assert client.ask("GET", "/kept/key")[2] == b"value"
        client.close()
        inspected = node.storectl("object", "inspect", "kept", "key")
        assert inspected.returncode == 0
        assert "inline" in inspected.stdout
        assert node.storectl("object", "inspect", "kept", "none").returncode == exits.NOT_FOUND


def test_another_key_pair_is_refused(tmp_path):
    with running_node(tmp_path, drives=1) as node:
        assert node.stop() == 0
        node.secret_key = "another-secret-key"
        status, log = refused(node)
        assert status == exits.CONFIG
        assert "not this cluster's" in log


def test_a_foreign_directory_is_never_formatted(tmp_path):
    node = NodeProcess(tmp_path, 6, "AKSOME", "some-secret-key")
    for number in range(1, 7):
        node.drive(number).mkdir()
    (node.drive(4) / "letter.txt").write_text("dear")
    status, log = refused(node)
    assert status == exits.CONFIG
    assert "only formats empty directories" in log
    assert not any(node.drive(1).iterdir())


def test_too_few_directories_for_the_code_are_refused(tmp_path):
    node = NodeProcess(tmp_path, 5, "AKSOME", "some-secret-key", ("--erasure", "4+2"))
    status, log = refused(node)
    assert status == exits.CONFIG
    assert "at least 6 drives, not 5" in log


def test_a_second_process_on_the_same_drives_is_refused(tmp_path):
    with running_node(tmp_path, drives=1) as node:
        other = NodeProcess(tmp_path, 1, node.access_key, node.secret_key)
        other.starts = 7
        other.start(wait=False)
        assert other.process.wait(timeout=120) == exits.CONFIG
        assert "in use by another" in other.log.read_text()


def test_an_address_in_use_is_reported(tmp_path):
    with socket.create_server(("127.0.0.1", 0)) as other:
        port = other.getsockname()[1]
        node = NodeProcess(
            tmp_path, 1, "AKSOME", "some-secret-key", ("--listen", f"127.0.0.1:{port}")
        )
        status, log = refused(node)
    assert status == exits.FAILED
    assert f"127.0.0.1, port {port}" in log
    assert "already in use" in log


def test_a_state_directory_on_a_drive_is_refused(tmp_path):
    node = NodeProcess(tmp_path, 2, "AKSOME", "some-secret-key", ("--state", f"{tmp_path}/drive2"))
    status, log = refused(node)
    assert status == exits.CONFIG
    assert "is on a drive" in log


@pytest.mark.long
def test_an_interrupted_start_is_finished_by_the_next(tmp_path):
    with running_node(tmp_path, drives=3) as node:
        assert node.stop() == 0
    # As if the power had gone when one of three drives was formatted.

    from cluster.engine.local.file_system.file_ops import FileOps
    from cluster.engine.local.format import inspect_directory, write_format

    for number in (1, 2, 3):
        root = node.drive(number)
        form = replace(inspect_directory(root).format, forming=True)
        shutil.rmtree(root)
        root.mkdir()
        if number == 1:
            write_format(root, form, FileOps())
    shutil.rmtree(node.state)
    node.start()
    client = Client(node.endpoint, node.access_key, node.secret_key)
    assert client.ask("PUT", "/fresh")[0] == 200
    client.close()
    assert node.stop() == 0


def test_a_long_state_path_and_one_drive_work(tmp_path):
    deep = tmp_path / ("d" * 100) / ("e" * 100)
    deep.mkdir(parents=True)
    with running_node(deep, drives=1) as node:
        status = node.storectl("cluster", "status")
        assert status.returncode == 0
        assert "1+0" in status.stdout
        client = Client(node.endpoint, node.access_key, node.secret_key)
        client.ask("PUT", "/one")
        for size in (10, 100_000):
            assert client.ask("PUT", "/one/k", b"x" * size)[0] == 200
            assert client.ask("GET", "/one/k")[2] == b"x" * size
        client.close()


def test_a_missing_node_is_distinguished_from_a_broken_command(tmp_path):
    node = NodeProcess(tmp_path, 6, "", "")
    assert node.storectl("cluster", "status").returncode == exits.UNREACHABLE


def rights_of_others(node):
    """Returns the permissions of group and others on the entries of the drives and of the state directory."""
    paths = [
        node.state,
        *node.state.iterdir(),
        *(p for n in (1, 2) for p in node.drive(n).iterdir()),
    ]
    return {path.name: path.stat().st_mode & 0o077 for path in paths if path.stat().st_mode & 0o077}


def test_only_the_owner_can_access_the_files_of_the_store(tmp_path):
    with running_node(tmp_path, drives=2) as node:
        assert rights_of_others(node) == {}
        assert node.stop() == 0
        for path in [node.state, *(p for n in (1, 2) for p in node.drive(n).iterdir())]:
            path.chmod(0o755)
        node.start()
        assert rights_of_others(node) == {}


def test_secrets_are_private_and_in_no_log(tmp_path):
    with running_node(tmp_path, drives=1) as node:
        for name in ("root-credentials.json", "cluster.key"):
            assert (node.state / name).stat().st_mode & 0o077 == 0
        client = Client(node.endpoint, node.access_key, node.secret_key)
        client.ask("GET", "/none")
        client.close()
        assert node.stop() == 0
        assert node.secret_key not in node.log.read_text()
        raw = b"".join(path.read_bytes() for path in node.drive(1).rglob("*") if path.is_file())
        assert node.secret_key.encode() not in raw


def test_an_unread_log_blocks_neither_requests_nor_shutdown(tmp_path):
    settings = {"STORECTL_LOG_REQUESTS": "all"}
    node = NodeProcess(tmp_path, 1, "AKSOME", "some-secret-key", settings=NO_RESERVE | settings)
    node.drive(1).mkdir()
    os.mkfifo(tmp_path / "log-1.txt")
    reader = os.open(tmp_path / "log-1.txt", os.O_RDONLY | os.O_NONBLOCK)
    node.start()
    try:
        client = Client(node.endpoint, node.access_key, node.secret_key)
        for _ in range(150):  # twice as much as a pipe holds
            assert client.ask("GET", "/none/" + "k" * 1000)[0] == 404
        os.close(reader)
        for _ in range(3):
            assert client.ask("GET", "/none/k")[0] == 404
        client.close()
        assert node.stop() == 0
    finally:
        if node.process is not None:
            node.kill()

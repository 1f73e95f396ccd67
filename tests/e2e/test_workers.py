"""A node of several workers looks like any other: one port, one status, one log, one stop."""

import contextlib
import os
import time
from pathlib import Path

import pytest

from cli import exits
from tests.e2e.client import Client
from tests.e2e.node import NodeProcess

pytestmark = pytest.mark.e2e

TWO = ("--workers", "2")
KEYS = [f"key-{number}" for number in range(12)]  # on both workers, but for one run in two thousand
LARGE = os.urandom(300_000)
PATIENCE = 120.0  # seconds, on a busy machine


def workers_of(node: NodeProcess) -> list[int]:
    """The process ids of the workers, oldest first."""
    pid = node.process.pid
    return [int(word) for word in Path(f"/proc/{pid}/task/{pid}/children").read_text().split()]


@contextlib.contextmanager
def client_of(node: NodeProcess):
    client = Client(node.endpoint, node.access_key, node.secret_key)
    try:
        yield client
    finally:
        client.close()


def fill(node: NodeProcess, bucket: str) -> None:
    with client_of(node) as client:
        assert client.ask("PUT", f"/{bucket}")[0] == 200
        for key in KEYS:
            assert client.ask("PUT", f"/{bucket}/{key}", key.encode() * 10)[0] == 200
            assert client.ask("PUT", f"/{bucket}/large-{key}", LARGE)[0] == 200


def check(node: NodeProcess, bucket: str) -> None:
    with client_of(node) as client:
        for key in KEYS:
            assert client.ask("GET", f"/{bucket}/{key}")[2] == key.encode() * 10
            assert client.ask("GET", f"/{bucket}/large-{key}")[2] == LARGE
        listed = client.ask("GET", f"/{bucket}", query="list-type=2&prefix=key-")[2]
        assert listed.count(b"<Key>") == len(KEYS)


def until(condition) -> None:
    deadline = time.monotonic() + PATIENCE
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.05)


@pytest.mark.parametrize("directory", ["state", "drive2"])
def test_a_store_whose_workers_had_drives_of_their_own_is_refused(tmp_path, directory):
    node = NodeProcess(tmp_path, 2, "AKSOME", "some-secret-key")
    (tmp_path / directory / "worker1").mkdir(parents=True)
    node.start(wait=False)
    assert node.process.wait(timeout=PATIENCE) == exits.CONFIG
    assert "made with several workers" in node.log.read_text()
    assert not list(tmp_path.glob("drive*/format.json"))

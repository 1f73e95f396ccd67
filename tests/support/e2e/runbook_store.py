"""Fills and verifies the store on which the runbook is tried."""

import contextlib
import random
import time

from cli import exits
from tests.support.e2e.client import Client
from tests.support.e2e.cluster import READY_SECONDS, ClusterOfProcesses
from tests.support.e2e.node import NodeProcess

BACK_UP = "Make the backup"
ENCRYPTED = {"x-amz-server-side-encryption": "AES256"}
OBJECTS = {
    f"/data/{name}{size}": (random.Random(size).randbytes(size), headers)
    for name, headers in (("plain", {}), ("encrypted", ENCRYPTED))
    for size in (100, 30_000, 600_000)
}


def fill(cluster: ClusterOfProcesses) -> None:
    with contextlib.closing(cluster.client(0)) as client:
        assert client.ask("PUT", "/data")[0] == 200
        for path, (body, headers) in OBJECTS.items():
            assert client.ask("PUT", path, body, headers=headers)[0] == 200
    for path in OBJECTS:
        if len(OBJECTS[path][0]) > 100:
            cluster.nodes[0].wait_for_shards(path)


def verify(client: Client) -> None:
    """Reads all objects. A node that has just started may not reach all its peers yet."""
    deadline = time.monotonic() + READY_SECONDS
    with contextlib.closing(client):
        for path, (body, _) in OBJECTS.items():
            while (answer := client.ask("GET", path))[0] == 503 and time.monotonic() < deadline:
                time.sleep(0.1)
            assert (answer[0], answer[2]) == (200, body)


def refused(node: NodeProcess) -> str:
    """Starts a node that must refuse to start, and returns its log."""
    node.start(wait=False)
    assert node.process.wait(timeout=120) == exits.CONFIG, node.log.read_text()
    node.process = None
    return node.log.read_text()

"""Every entry of the runbook for disasters, run as docs/operations.md has it. See tests.e2e.runbook."""

import contextlib
import json
import random
import shutil
import time
from itertools import product

import pytest

from cli import exits
from tests.e2e.client import Client
from tests.e2e.cluster import READY_SECONDS, ClusterOfProcesses, running_cluster
from tests.e2e.node import NodeProcess, lose_folder
from tests.e2e.runbook import TESTED, Runbook, entry, read_entries

pytestmark = [pytest.mark.e2e, pytest.mark.slow]

BACK_UP = "Before anything happens: make the backup"
NEW_MACHINES = "The machines are lost, and the drives are not"
SALVAGE = "The store cannot be started: copy the objects out"
NEW_DISKS = "All disks of one node were replaced"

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
    """Reads all objects. A node that has just started may not hear all its peers yet."""
    deadline = time.monotonic() + READY_SECONDS
    with contextlib.closing(client):
        for path, (body, _) in OBJECTS.items():
            while (answer := client.ask("GET", path))[0] == 503 and time.monotonic() < deadline:
                time.sleep(0.1)
            assert (answer[0], answer[2]) == (200, body)


def ask(node: NodeProcess, *command: str):
    done = node.storectl(*command, "--json")
    assert done.returncode == 0, done.stderr
    return json.loads(done.stdout)


def refused(node: NodeProcess) -> str:
    """Starts a node that must refuse to. Returns its last words."""
    node.start(wait=False)
    assert node.process.wait(timeout=120) == exits.CONFIG, node.log.read_text()
    node.process = None
    return node.log.read_text()


def test_every_entry_with_commands_has_a_test():
    assert {heading for heading, commands in read_entries().items() if commands} == TESTED


@entry(BACK_UP, NEW_MACHINES, SALVAGE)
def test_the_backup_and_the_drives_restore_a_cluster_on_new_machines(tmp_path):
    with running_cluster(tmp_path, workers=2) as cluster:
        runbook, first = Runbook(cluster, tmp_path / "usb"), cluster.nodes[0]
        runbook.run(BACK_UP)
        # Nothing of this makes the backup stale.
        fill(cluster)
        assert first.storectl("user", "add", "ann", "--policy", "readonly").returncode == 0
        ann = ask(first, "key", "create", "ann")
        root = ask(first, "key", "rotate", "--root")
        for node in cluster.nodes:
            assert node.stop() == 0
            shutil.rmtree(node.state)
        assert "storectl cluster restore FILE" in refused(cluster.nodes[1])
        for node in cluster.nodes:
            for number in (1, 2):
                node.drive(number).rename(node.root / f"disk{3 - number}")

        for number, (node, disk) in enumerate(product(cluster.nodes[1:], ("disk1", "disk2")), 1):
            (first.root / f"rescued{number}").symlink_to(node.root / disk)
        runbook.run(SALVAGE)
        for path, (body, _) in OBJECTS.items():
            assert (first.root / f"salvage/objects{path}").read_bytes() == body

        runbook.run(NEW_MACHINES)
        cluster.wait_ready()
        for node in cluster.nodes:
            node.learn_keys()
            assert node.access_key == root["access_key"]
            verify(Client(node.endpoint, ann["access_key"], ann["secret_key"]))
        with contextlib.closing(cluster.client(2)) as client:
            assert client.ask("PUT", "/data/new", bytes(100_000))[0] == 200


@entry(NEW_DISKS)
def test_a_member_with_new_disks_rejoins_and_is_filled(tmp_path):
    with running_cluster(tmp_path) as cluster:
        fill(cluster)
        third = cluster.nodes[2]
        former = json.loads((third.state / "node.json").read_text())["node"]
        third.kill()
        for number in (1, 2):
            lose_folder(third.drive(number))
            third.drive(number).mkdir()
        # Its command line still has the token with which it joined, and that has not expired.
        log = refused(third)
        assert "storectl node token" in log
        assert "--bootstrap 1" not in log
        third.arguments = (third.arguments[0], "--bootstrap=1")
        assert "let it rejoin" in refused(third)

        Runbook(cluster, tmp_path / "usb", names={"3324865170": str(former)}).run(NEW_DISKS)
        assert f"storectl node retire {former}" in third.log.read_text()
        cluster.nodes[1].kill()  # from now on every read needs the new disks
        verify(cluster.client(2))

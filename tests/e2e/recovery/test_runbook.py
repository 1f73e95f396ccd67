"""Runs every section of docs/how-to/disaster-recovery.md. See tests.support.e2e.runbook."""

import contextlib
import json
import shutil
from itertools import product

import pytest

from cli import exits
from cluster.state.durable_files import write_private
from tests.e2e.recovery.failing_disks import fail_disks
from tests.support.e2e.client import Client
from tests.support.e2e.cluster import ClusterOfProcesses, free_port, running_cluster
from tests.support.e2e.commands import json_output
from tests.support.e2e.identical_nodes import SECRET
from tests.support.e2e.node import NodeProcess, lose_directory, running_node
from tests.support.e2e.runbook import TESTED, Runbook, entry, read_entries
from tests.support.e2e.runbook_store import BACK_UP, ENCRYPTED, OBJECTS, fill, refused, verify
from tests.support.waiting import block_until

pytestmark = [pytest.mark.e2e, pytest.mark.slow]

DRIVES_OUT = "Too many drives are out of service, but the disks work again"
NEW_MACHINES = "The machines are lost, but the drives are intact"
SALVAGE = "Salvage the objects of a store that cannot start"
NO_BACKUP = "All state directories are lost, and there is no backup"
NEW_DISKS = "All disks of one node were replaced"
LOST_NODE = "One of two nodes is lost permanently"
LOST_DRIVES = "More drives are lost than the code has parity"
SNAPSHOT = "Drives were restored from a snapshot"


def test_every_entry_with_commands_has_a_test():
    assert {heading for heading, commands in read_entries().items() if commands} == TESTED


@pytest.mark.long
@entry(BACK_UP, NEW_MACHINES, SALVAGE)
def test_the_backup_and_the_drives_restore_a_cluster_on_new_machines(tmp_path):
    with running_cluster(tmp_path, workers=2) as cluster:
        runbook, first = Runbook(cluster, tmp_path / "usb"), cluster.nodes[0]
        runbook.run(BACK_UP)
        # Nothing of this makes the backup stale.
        fill(cluster)
        assert first.storectl("user", "add", "ann", "--policy", "readonly").returncode == 0
        ann = json_output(first, "key", "create", "ann")
        root = json_output(first, "key", "rotate", "--root")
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

        *steps, promote = read_entries()[NEW_MACHINES]
        for command in steps:
            runbook.run_command(command)
        cluster.wait_ready()
        assert "turned off: nothing" in runbook.run_command(promote)
        for node in cluster.nodes:
            node.learn_keys()
            assert node.access_key == root["access_key"]
            verify(Client(node.endpoint, ann["access_key"], ann["secret_key"]))
        with contextlib.closing(cluster.client(2)) as client:
            assert client.ask("PUT", "/data/new", bytes(100_000))[0] == 200


@pytest.mark.long
@entry(NO_BACKUP)
def test_without_any_secret_the_cluster_returns_with_all_plain_objects(tmp_path):
    with running_cluster(tmp_path) as cluster:
        fill(cluster)
        for node in cluster.nodes:
            assert node.stop() == 0
            shutil.rmtree(node.state)
        assert "storectl cluster new-authority" in refused(cluster.nodes[1])
        runbook = Runbook(cluster, tmp_path / "usb")
        *starts, replace_key = read_entries()[NO_BACKUP]
        for command in starts:
            runbook.run_command(command)
        for node in cluster.nodes:
            node.wait_logged("storectl cluster replace-key")
        runbook.run_command(replace_key)
        cluster.wait_ready()
        assert len({(node.state / "cluster.key").read_text() for node in cluster.nodes}) == 1
        cluster.nodes[0].learn_keys()
        with contextlib.closing(cluster.client(0)) as client:
            for path, (body, headers) in OBJECTS.items():
                status, _, answer = client.ask("GET", path)
                assert status == 503 if headers else (status, answer) == (200, body)
            assert client.ask("PUT", "/data/new", b"secret", headers=ENCRYPTED)[0] == 200
            assert client.ask("GET", "/data/new")[2] == b"secret"


@pytest.mark.long
@entry(DRIVES_OUT)
def test_a_stopped_node_readmits_all_its_drives(tmp_path):
    with running_node(tmp_path / "node", drives=2) as node:
        cluster = ClusterOfProcesses([node], [free_port()])
        fill(cluster)
        fail_disks(node, 1, 2)
        assert node.stop() == 0
        readmitted, _ = Runbook(cluster, tmp_path / "usb").run(DRIVES_OUT)
        assert readmitted.count("readmitted") == 2
        cluster.wait_ready()
        verify(cluster.client(0))


@pytest.mark.long
@entry(NEW_DISKS)
def test_a_member_with_new_disks_rejoins_and_is_filled(tmp_path):
    with running_cluster(tmp_path) as cluster:
        fill(cluster)
        third = cluster.nodes[2]
        former = json.loads((third.state / "node.json").read_text())["node"]
        third.kill()
        for number in (1, 2):
            lose_directory(third.drive(number))
            third.drive(number).mkdir()
        # Its command line still has the token with which it joined, and that has not expired.
        log = refused(third)
        assert "storectl node token" in log
        assert "--bootstrap 1" not in log
        third.arguments = (third.arguments[0], "--bootstrap=1")
        assert "let it rejoin" in refused(third)

        runbook = Runbook(cluster, tmp_path / "usb", names={"3324865170": str(former)})
        *joining, retire, remove = read_entries()[NEW_DISKS]
        for command in joining:
            runbook.run_command(command)
        cluster.wait_ready(2)
        assert "no longer needed" in runbook.run_command(retire)
        runbook.run_command(remove)
        assert f"storectl node remove {former}" in third.log.read_text()
        cluster.nodes[1].kill()  # from now on every read needs the new disks
        verify(cluster.client(2))


def put(cluster: ClusterOfProcesses, number: int, path: str, body: bytes) -> int:
    with contextlib.closing(cluster.client(number)) as client:
        return client.ask("PUT", path, body)[0]


def warnings_of(node: NodeProcess) -> str:
    return "\n".join(json.loads(node.storectl("cluster", "status", "--json").stdout)["warnings"])


@pytest.mark.long
@entry(LOST_NODE)
def test_one_of_two_nodes_is_replaced_after_a_forced_recovery(tmp_path):
    with running_cluster(tmp_path, nodes=2, drives=3, erasure="3+3") as cluster:
        first, second = cluster.nodes
        assert first.stop() == 0
        first.settings = {**first.settings, "STORECTL_CLUSTER_SECRET": SECRET}
        first.arguments = (first.arguments[0], f"--seed=127.0.0.1:{cluster.peer_ports[0]}")
        first.start()
        cluster.wait_connected()
        (tmp_path / "usb").mkdir()
        write_private(tmp_path / "usb/secret", SECRET.encode())
        fill(cluster)
        first.wait_logged("TwoNodeCluster")
        assert "only two nodes" in warnings_of(first)
        assert first.storectl("cluster", "recover", "--dry-run").returncode == exits.CONFIG
        (name,) = (row["name"] for row in json_output(first, "node", "list") if not row["is_asked"])
        second.kill()
        first.wait_logged("is_up=False")
        assert "storectl cluster recover" in warnings_of(first)
        assert "storectl cluster recover" in first.storectl("node", "retire", name).stderr
        # the prompt is not confirmed
        assert first.storectl("cluster", "recover").returncode == exits.USAGE

        cluster.nodes.append(NodeProcess(tmp_path / "node2", 3, first.access_key, first.secret_key))
        for number in (1, 2, 3):
            cluster.nodes[2].drive(number).mkdir(parents=True)
        runbook = Runbook(cluster, tmp_path / "usb", names={"store2": name})
        dry_run, recover, *replace, resume = read_entries()[LOST_NODE]
        assert "no acknowledged change is undone" in " ".join(runbook.run_command(dry_run).split())
        assert put(cluster, 0, "/data/new", bytes(100_000)) == 503
        assert f"storectl node retire {name}" in runbook.run_command(recover)
        assert "already" in runbook.run_command(recover)
        assert put(cluster, 0, "/data/new", bytes(100_000)) == 200
        for command in replace:
            runbook.run_command(command)

        first.kill()
        second.start()  # the exclusion outlasts a restart, and the removal of the node
        first.start()
        second.wait_logged("was excluded by a forced recovery")
        assert "last resort" not in warnings_of(second)
        with contextlib.closing(cluster.client(1)) as client:
            assert client.ask("GET", "/data/plain100")[0] == 503
        cluster.wait_ready(0, 2)
        assert "storectl cluster resume-gc" in warnings_of(first)
        runbook.run_command(resume)
        assert "resume-gc" not in warnings_of(first)
        block_until(lambda: all(row["is_complete"] for row in json_output(first, "drive", "list")))
        first.kill()  # from now on every read needs the new node's drives
        verify(cluster.client(2))


@pytest.mark.long
@entry(LOST_DRIVES)
def test_three_of_six_disks_are_replaced_after_a_forced_recovery(tmp_path):
    with running_node(tmp_path, arguments=("--workers=2",)) as node:
        cluster = ClusterOfProcesses([node], [])
        fill(cluster)
        node.kill()
        for number in (1, 3, 5):
            node.drive(number).rename(tmp_path / f"pulled{number}")
            node.drive(number).mkdir()
        node.start()
        refusal = node.storectl("drive", "replace", "--yes")
        assert "storectl cluster recover" in refusal.stderr

        runbook = Runbook(cluster, tmp_path / "usb")
        recover, replace, resume = read_entries()[LOST_DRIVES]
        runbook.run_command(recover)
        assert (
            node.storectl("cluster", "status").returncode == exits.FAILED
        )  # ready, but too few shards
        node.kill()
        (tmp_path / "pulled5").replace(node.drive(5))  # one disk works again after all
        node.start()
        cluster.wait_ready()
        assert [row["state"] for row in json_output(node, "drive", "list")].count("lost") == 3
        output = runbook.run_command(replace, statuses=(exits.FAILED,))
        assert output.count("has replaced drive") == 3
        assert "some objects cannot be repaired" in output
        runbook.run_command(resume)
        report = json.loads((tmp_path / "usb/recovery.json").read_text())
        lost = {f"/{row['bucket']}/{row['key']}" for row in report["undecodable"]}
        assert lost == {path for path, (body, _) in OBJECTS.items() if len(body) > 4096}
        assert {one["may_undo"] for one in report["sets"]} == {"none"}
        assert all(row["is_complete"] for row in json_output(node, "drive", "list"))
        with contextlib.closing(cluster.client(0)) as client:
            # The large objects are back with their shard files. The shards of the others were in the old index.
            for path in (path for path in lost if len(OBJECTS[path][0]) < 100_000):
                assert client.ask("GET", path)[0] == 503
                assert client.ask("PUT", path, OBJECTS[path][0])[0] == 200
        for path in lost:
            node.wait_for_shards(path)
        for number in (2, 4):
            lose_directory(node.drive(number))
        verify(cluster.client(0))


@pytest.mark.long
@entry(SNAPSHOT)
def test_a_forced_recovery_takes_back_drives_that_were_all_rolled_back(tmp_path):
    with running_cluster(tmp_path, nodes=2, drives=1, erasure="1+1") as cluster:
        fill(cluster)
        for node in cluster.nodes:  # the second snapshot has an object that the first lacks
            node.kill()
            shutil.copytree(node.drive(1), node.root / "snapshot")
            node.start()
            cluster.wait_ready()
            assert put(cluster, 0, f"/data/after-{node.root.name}", b"x") == 200
        # Each node pings its peer after its start, which reveals commits that a snapshot lacks.
        for node in cluster.nodes:
            node.kill()
            lose_directory(node.drive(1))
            (node.root / "snapshot").rename(node.drive(1))
            node.start()
            node.wait_logged("commits were lost")
        first = cluster.nodes[0]
        first.kill()
        first.start()  # it has no drive but the one that was rolled back
        refusal = first.storectl("drive", "readmit", "--all")
        assert refusal.returncode
        assert "storectl cluster recover" in refusal.stdout + refusal.stderr

        json_output = Runbook(cluster, tmp_path / "usb").run(SNAPSHOT)[0]
        assert (
            json_output.count("is taken back"),
            "writes and deletions MAY BE UNDONE" in json_output,
        ) == (
            2,
            True,
        )
        first.kill()
        first.start()  # its peer still remembers the commits that were lost
        cluster.wait_ready()
        verify(cluster.client(0))
        with contextlib.closing(cluster.client(0)) as client:
            assert client.ask("GET", "/data/after-node0")[0] == 200
            assert client.ask("GET", "/data/after-node1")[0] == 404
        assert put(cluster, 0, "/data/new", bytes(100_000)) == 200

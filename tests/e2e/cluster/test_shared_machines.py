"""Nodes that share a machine are one failure domain, and a running store can be split into such nodes."""

import shutil
from collections.abc import Iterator, Sequence
from pathlib import Path

import pytest

from tests.support.e2e.cluster import free_port
from tests.support.e2e.identical_nodes import SECRET, share, wait_for_one_cluster
from tests.support.e2e.ledger import Ledger, filled_ledger
from tests.support.e2e.moves import MOVE_SECONDS, wait_settled
from tests.support.e2e.node import NodeProcess
from tests.support.waiting import block_until

pytestmark = pytest.mark.e2e


class Store:
    """Creates the nodes of one cluster."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.nodes: list[NodeProcess] = []
        self._addresses = [f"127.0.0.1:{free_port()}" for _ in range(6)]

    def start(self, drives: Sequence[Path], *arguments: str, seeds: int) -> NodeProcess:
        """Starts the next node, without waiting for it. The first `seeds` nodes form the cluster."""
        number = len(self.nodes)
        root = self.directory / f"node{number}"
        for directory in root, *drives:
            directory.mkdir(exist_ok=True)
        arguments += (f"--name=node{number}", f"--peer-listen={self._addresses[number]}")
        arguments += tuple(f"--seed={address}" for address in self._addresses[:seeds])
        node = NodeProcess(root, len(drives), "root", SECRET[:20], arguments, share(SECRET))
        node.locations = tuple(map(str, drives))
        self.nodes.append(node)
        node.start(wait=False)
        return node

    def list_disks(self, count: int) -> list[Path]:
        """Returns the paths for the drives of the next node."""
        return [self.directory / f"disk{len(self.nodes)}-{number}" for number in range(count)]


@pytest.fixture
def store(tmp_path) -> Iterator[Store]:
    store = Store(tmp_path)
    yield store
    for node in store.nodes:
        if node.process is not None:
            node.kill()


def succeed(node: NodeProcess, *command: str) -> None:
    done = node.storectl(*command, timeout=MOVE_SECONDS)
    assert done.returncode == 0, done.stdout + done.stderr


def survive_loss(store: Store, ledger: Ledger, machine: str) -> None:
    """Kills all nodes of a machine at once, reads every byte, writes, and starts them again."""
    victims = [node for node in store.nodes if f"--machine={machine}" in node.arguments]
    others = [node for node in store.nodes if node not in victims]
    others[0].wait_caught_up()
    ledger.use(others)
    for node in victims:
        node.process.kill()
    for node in victims:
        node.wait_stopped()
    ledger.check()
    with ledger.working():
        ledger.wait_for_progress()
    warning = f"all 2 nodes of machine {machine} are down"
    block_until(lambda: warning in str(others[0].status()["warnings"]), describe=others[0].status)
    for node in victims:
        node.start(wait=False)
    wait_for_one_cluster(*store.nodes)
    ledger.use(victims)
    ledger.check()


@pytest.mark.long
def test_every_byte_is_readable_after_all_nodes_of_a_machine_are_killed(store):
    """With 2+1 on six drives, some erasure sets would have two drives on a machine if the planner ignored it."""
    for machine in "aabbcc":
        store.start(store.list_disks(1), f"--machine={machine}", "--erasure=2+1", seeds=6)
    wait_for_one_cluster(*store.nodes)
    wait_settled(store.nodes[0], drives=6)
    with filled_ledger(store.nodes) as ledger:
        verdict = store.nodes[-1].storectl("node", "ok-to-stop", "a", "--wait")
        assert verdict.stdout == "machine a (node0, node1) can be stopped\n"
        survive_loss(store, ledger, "a")
    assert ledger.failures == []


@pytest.mark.long
@pytest.mark.parametrize("code", ["4+2", "2+1"])
def test_a_running_store_is_split_as_the_guide_says(store, code):
    """With 4+2 the store needs all its drives, so one spare disk goes from machine to machine."""

    def restart(node: NodeProcess) -> None:
        ledger.use([other for other in store.nodes if other is not node])
        succeed(node, "node", "maintenance", "on", "--wait")
        assert node.stop() == 0
        node.start(wait=False)
        wait_for_one_cluster(node)
        ledger.use(store.nodes)

    def free_disk(node: NodeProcess) -> Path:
        *kept, freed = node.locations
        succeed(node, "drive", "retire", freed, "--yes")
        node.locations = tuple(kept)
        shutil.rmtree(freed)
        return Path(freed)

    originals = {
        machine: store.start(store.list_disks(2), f"--erasure={code}", seeds=3) for machine in "abc"
    }
    wait_for_one_cluster(*store.nodes)
    with filled_ledger(store.nodes) as ledger:
        with ledger.working():
            for machine, node in originals.items():
                node.arguments += (f"--machine={machine}",)
                restart(node)
            spare = store.directory / "spare"
            for machine, node in originals.items():
                if code == "2+1":
                    spare = free_disk(node)
                wait_for_one_cluster(store.start([spare], f"--machine={machine}", seeds=3))
                if code == "4+2":
                    spare = free_disk(node)
                ledger.use(store.nodes)
            wait_settled(store.nodes[0], drives=6)
        survive_loss(store, ledger, "b")
    assert ledger.failures == []

"""Snapshots on three real nodes: none has a gap or changes, whatever happens to the nodes and the drives (I44)."""

import contextlib
import http.client
import re
import shutil
import threading
from itertools import count

import pytest

from cli.client import send_request
from cluster.admin.api.base import AdminError
from cluster.admin.api.buckets import ListBucketUsage
from cluster.admin.api.snapshots import CreateSnapshot, ListSnapshots, RemoveSnapshot
from tests.support.e2e.cluster import running_cluster
from tests.support.e2e.commands import text_output
from tests.support.e2e.lan import Wire
from tests.support.tier.processes import ask
from tests.support.waiting import block_until, eventually

pytestmark = pytest.mark.interop
SLOTS = 12  # each number replaces the one that is so much lower, which then only snapshots hold
ENCRYPTED = {"x-amz-server-side-encryption": "AES256"}


def body_of(number):
    return b"%08d" % number * (1, 500, 20_000)[number % 3]


class Counter(threading.Thread):
    """Stores 1, 2, 3 and so on through all nodes in turn. It repeats a number until some node has acknowledged it."""

    def __init__(self, cluster):
        super().__init__()
        self.cluster = cluster
        self.nodes = [0, 1, 2]  # those that it uses
        self.acknowledged = 0
        self.failures = 0
        self.is_over = False

    def run(self):
        for turn in count():
            if self.is_over:
                return
            nodes = self.nodes
            if self._store(nodes[turn % len(nodes)], self.acknowledged + 1):
                self.acknowledged += 1
            else:
                self.failures += 1

    def _store(self, node, number):
        path = f"/counted/{number % SLOTS}"
        headers = ENCRYPTED if number % 2 else {}
        try:
            with contextlib.closing(self.cluster.client(node)) as client:
                return client.ask("PUT", path, body_of(number), "", headers)[0] == 200
        except OSError, http.client.HTTPException:
            return False

    def wait_for(self, more):
        wanted = self.acknowledged + more
        block_until(lambda: self.acknowledged >= wanted)


def read_numbers(node, bucket):
    keys = re.findall("<Key>(.+?)</", ask(node, "GET", f"/{bucket}")[1].decode())
    bodies = [ask(node, "GET", f"/{bucket}/{key}")[1] for key in keys]
    assert all(body == body_of(int(body[:8])) for body in bodies)
    return sorted(int(body[:8]) for body in bodies)


def take_checked(counter, node, shown):
    """Takes a snapshot, and adds its numbers to `shown`."""
    counter.wait_for(3)
    least = counter.acknowledged

    def take():
        with contextlib.suppress(AdminError):
            return send_request(node.state, CreateSnapshot("counted")).readable_as

    name = block_until(take)
    most = counter.acknowledged + 1
    numbers = shown[name] = eventually(lambda: read_numbers(node, name))
    assert least <= numbers[-1] <= most
    assert numbers == list(range(numbers[-1] - SLOTS + 1, numbers[-1] + 1))


def check_all(cluster, shown):
    for turn, (name, numbers) in enumerate(shown.items()):
        assert read_numbers(cluster.nodes[turn % 3], name) == numbers


def disturb(cluster, network, counter, shown):
    for victim, node in enumerate(cluster.nodes):
        others = [number for number in range(3) if number != victim]
        node.kill()
        for other in others:
            take_checked(counter, cluster.nodes[other], shown)
        node.start()
        cluster.wait_connected()
        take_checked(counter, node, shown)
        node.wait_caught_up()

        network.cut_off(victim)
        counter.nodes = others
        take_checked(counter, cluster.nodes[others[0]], shown)
        network.set_all(Wire())
        counter.nodes = [0, 1, 2]
        take_checked(counter, node, shown)
        cluster.wait_connected()
        node.wait_caught_up()


def test_no_snapshot_has_a_gap_and_all_outlast_the_changes_of_the_store(lan, tmp_path):
    with running_cluster(tmp_path, place_of=lan.place) as cluster:
        first, second, _ = cluster.nodes
        ask(first, "PUT", "/counted")
        shown = {}
        counter = Counter(cluster)
        counter.start()
        try:
            counter.wait_for(SLOTS)
            for turn in range(9):
                take_checked(counter, cluster.nodes[turn % 3], shown)
            assert counter.failures == 0
            disturb(cluster, lan, counter, shown)
        finally:
            counter.is_over = True
            counter.join()
        check_all(cluster, shown)

        second.kill()
        shutil.rmtree(second.drive(2))
        second.drive(2).mkdir()
        second.start()
        replace = ("drive", "replace", str(second.drive(2)), "--yes", "--force")
        eventually(lambda: text_output(second, *replace))
        eventually(lambda: text_output(first, "layout", "code", "2+1", "--yes"))
        (tmp_path / "passphrase").write_text("a passphrase for the backup")
        backup = (f"--backup={tmp_path}/backup", f"--passphrase-file={tmp_path}/passphrase")
        text_output(first, "cluster", "rotate", "master-key", *backup, "--yes")
        first.wait_caught_up()
        check_all(cluster, shown)
        first.kill()  # so that the new drive is needed
        for name, numbers in shown.items():
            assert eventually(lambda: read_numbers(second, name)) == numbers  # noqa: B023
        first.start()
        cluster.wait_connected()

        (listed,) = send_request(second.state, ListSnapshots("counted")).buckets
        for snapshot in listed.snapshots:
            send_request(second.state, RemoveSnapshot("counted", snapshot.name))
        for slot in range(SLOTS):
            ask(second, "DELETE", f"/counted/{slot}")
        block_until(
            lambda: not send_request(second.state, ListBucketUsage("counted"))[0].kept_bytes
        )
        for log in tmp_path.glob("node*/log-*.txt"):
            assert "Traceback" not in log.read_text(), log

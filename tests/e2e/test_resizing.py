"""A cluster grows by single machines and then moves to others, while a client works and nodes are killed."""

import contextlib
import itertools
import re
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.e2e.cluster import running_cluster
from tests.e2e.test_chaos import body_of
from tests.e2e.test_cluster import ask
from tests.e2e.test_growing import holds_shards, id_of, said, wait_for

pytestmark = [pytest.mark.e2e, pytest.mark.slow, pytest.mark.long]
VERSIONING = b"<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>"


def content(number):
    return body_of(str(number), 100_000 if number % 2 else 100)


def write_until(cluster, is_over):
    """Writes and reads through the node that is never killed. Returns the number of objects."""
    with contextlib.closing(cluster.client(1)) as client:
        for number in itertools.count():
            if is_over.wait(0.2):
                return number
            assert ask(client, "PUT", f"/kept/{number}", content(number))[0] == 200
            assert ask(client, "GET", f"/kept/{number // 2}") == (200, content(number // 2))
    raise AssertionError


def check(cluster, node, count):
    with contextlib.closing(cluster.client(node)) as client:
        for number in range(count):
            assert ask(client, "GET", f"/kept/{number}") == (200, content(number))
        listed, marker = [], ""
        while keys := re.findall(
            r"<Key>(\d+)<", client.ask("GET", "/kept", query=f"marker={marker}")[2].decode()
        ):
            listed, marker = listed + keys, keys[-1]
        assert listed == sorted(map(str, range(count)))


def crash(cluster, number):
    cluster.nodes[number].kill()
    cluster.nodes[number].start(wait=False)
    cluster.wait_ready(number)


def test_a_fourth_machine_takes_its_share_and_the_first_one_leaves(tmp_path):
    with (
        running_cluster(tmp_path, drives=1, erasure="2+1") as cluster,
        ThreadPoolExecutor() as pool,
    ):
        first, second, third = cluster.nodes
        with contextlib.closing(cluster.client(1)) as client:
            assert ask(client, "PUT", "/kept")[0] == 200
            assert client.ask("PUT", "/kept", VERSIONING, "versioning")[0] == 200
        is_over = threading.Event()
        load = pool.submit(write_until, cluster, is_over)
        try:
            fourth = cluster.join(tmp_path / "node3", 1, cluster.token(0))
            wait_for(lambda: holds_shards(fourth))
            crash(cluster, 0)
            leaving = id_of(first)
            said(second, "node", "retire", str(leaving), "--yes", "--no-wait")
            crash(cluster, 3)
            retired = second.storectl("node", "retire", str(leaving), "--yes", timeout=600)
            assert retired.returncode == 0, retired.stderr
            said(second, "node", "remove", str(leaving), "--yes")
        finally:
            is_over.set()
        count = load.result()
        first.kill()
        third.kill()  # from now on every read needs what the fourth machine has received
        check(cluster, 3, count)

"""A day after any history, real nodes keep only the live data."""

import http.client
import itertools
import random
import re
import threading
import time
from contextlib import closing, contextmanager, suppress

import pytest

from tests.support.e2e.client import client_of
from tests.support.e2e.cluster import Place, running_cluster
from tests.support.e2e.node import NO_RESERVE, running_node
from tests.support.e2e.wrong_clock import Clock
from tests.support.waiting import block_until

pytestmark = [pytest.mark.e2e, pytest.mark.slow, pytest.mark.long]
MIB = 1 << 20
DAY_MS = 25 * 3_600_000
BODY = random.Random(1).randbytes(MIB)
KEYS = [f"/data/{number}" for number in range(8)]


@contextmanager
def running_store(root, nodes, settings=NO_RESERVE):
    """Yields the nodes of a store in which each has one drive, and each drive has a shard of every body."""
    if nodes == 1:
        with running_node(root, drives=1, settings=settings) as node:
            yield [node]
    else:
        place = Place(settings=settings)
        with running_cluster(root, drives=1, erasure="2+1", place_of=lambda _: place) as cluster:
            yield cluster.nodes


def list_shard_sizes(node):
    sizes = []
    for path in node.drive(1).glob("shards/*/*"):
        with suppress(FileNotFoundError):
            sizes.append(path.stat().st_size)
    return sizes


def open_upload(client, key):
    status, _, body = client.ask("POST", key, query="uploads=")
    return re.search(rb"<UploadId>(.*?)<", body)[1].decode() if status == 200 else None


def send_request(client, rng):
    key = rng.choice(KEYS)
    match rng.choice(["put", "put", "put if absent", "hang up", "parts", "delete"]):
        case "put":
            client.ask("PUT", key, BODY)
        case "put if absent":
            client.ask("PUT", key, BODY, headers={"if-none-match": "*"})
        case "hang up":
            with closing(client.begin("PUT", key, BODY, rng.choice([MIB // 2, MIB]))):
                time.sleep(rng.uniform(0, 0.03))
        case "delete":
            client.ask("DELETE", key)
        case "parts":
            if upload := open_upload(client, key):
                for _ in range(2):
                    client.ask("PUT", key, BODY, f"partNumber=1&uploadId={upload}")
            abort_uploads(client)  # those of other clients have parts in flight


def abort_uploads(client):
    """Aborts all open uploads, and returns whether there were none."""
    status, _, body = client.ask("GET", "/data", query="uploads=")
    uploads = re.findall(r"<Key>(.*?)</Key>.*?<UploadId>(.*?)<", body.decode())
    for key, upload in uploads:
        client.ask("DELETE", f"/data/{key}", query=f"uploadId={upload}")
    return status == 200 and not uploads


@contextmanager
def running_clients(nodes):
    ending = threading.Event()

    def run(seed):
        rng = random.Random(seed)
        while not ending.is_set():
            try:
                with client_of(rng.choice(nodes)) as client:
                    send_request(client, rng)
            except OSError, http.client.HTTPException:
                ending.wait(0.1)

    threads = [threading.Thread(target=run, args=(seed,)) for seed in range(8)]
    for thread in threads:
        thread.start()
    try:
        yield
    finally:
        ending.set()
        for thread in threads:
            thread.join()


def count_objects(node):
    """Reads all objects, and returns their number."""
    with client_of(node) as client:
        replies = [client.ask("GET", key) for key in KEYS]
    assert {status for status, _, body in replies if body != BODY} <= {404}
    return sum(status == 200 for status, _, _ in replies)


@pytest.mark.parametrize("count", [1, 3])
def test_a_day_after_a_random_history_the_drives_hold_only_the_live_data(tmp_path, count):
    settings = {**NO_RESERVE, "STORECTL_DRIVE_READ_GRACE_SECONDS": "1"}
    with running_store(tmp_path, count, settings) as nodes:
        with client_of(nodes[0]) as client:
            assert client.ask("PUT", "/data")[0] == 200
        with running_clients(nodes):
            for node in itertools.islice(itertools.cycle(nodes), 4):
                time.sleep(random.uniform(1, 2))
                node.kill()
                node.start()
        with client_of(nodes[0]) as client:
            block_until(lambda: abort_uploads(client))
        nodes[0].wait_caught_up()
        live = count_objects(nodes[0])

        def count_shards():
            return [len(list_shard_sizes(node)) for node in nodes]

        def count_garbage():
            """Returns the garbage of the status in usual shards. One from an outage is twice as large."""
            shard_bytes = MIB if count == 1 else MIB // 2
            return (
                sum(drive["garbage_bytes"] or 0 for drive in nodes[0].status()["drives"])
                / shard_bytes
            )

        block_until(
            lambda: sum(count_shards()) <= count * live + count_garbage(),
            describe=lambda: f"{count_shards()} shards, {live} objects, {count_garbage()} counted",
        )
        for node in nodes:
            node.kill()
        clock = Clock(tmp_path / "clock", DAY_MS)
        for node in nodes:
            node.wrapper = clock.wrapper
            node.start(wait=False)
        for node in nodes:
            node.wait_ready()
        block_until(
            lambda: count_shards() == [live] * count,
            describe=lambda: f"{count_shards()} shards, {live} objects",
        )
        block_until(lambda: count_garbage() == 0)
        clock.set(0)  # for the signatures of the client
        assert count_objects(nodes[0]) == live

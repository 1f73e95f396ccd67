"""In 256 MiB, which the kernel enforces, 500 clients get whole answers or SlowDown, and every health check succeeds.

The clients use TLS, keep their connections, and never retry. Run it with -s to see the memory that the nodes have used.
"""

import contextlib
import http.client
import multiprocessing
import os
import random
import re
import socket
import ssl
import threading
import time
from collections import Counter
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
from urllib.parse import urlsplit

import attrs
import pytest

from tests.interop.memory import (
    directory_on_disk,
    encrypt_by_default,
    limited_memory,
    limited_node,
    tls_settings,
)
from tests.support.e2e.client import ask, client_of, connect_to, trusting_context
from tests.support.e2e.cluster import Place, running_cluster
from tests.support.e2e.node import NO_RESERVE
from tests.support.load.clients import KIB, MIB, OK, SLOW_DOWN, WRONG_BYTES

pytestmark = [pytest.mark.interop, pytest.mark.skipif(os.geteuid() != 0, reason="needs root")]
LIMIT_BYTES = 256 * MIB
CLIENTS = 500
KEPT = {"STORECTL_S3_IDLE_SECONDS": "3600"}  # a client may wait for long until the next phase
PHASE_SECONDS = 10
PROBE_SECONDS = 5  # the timeout of the chart's readiness probe
CONTENT = random.Random(0).randbytes(5 * MIB)  # every object is a prefix of it
SIZES = KIB, 60 * KIB, 300 * KIB, MIB, len(CONTENT)
LISTED_KEYS = 1000
FILLING_CLIENTS = 40
PIECE_BYTES = 32 * KIB
PAUSE_SECONDS = 0.5  # of a slow client after each piece, and of every client after each request


@attrs.frozen
class Work:
    """A request that a client repeats. Without a size, it is a listing."""

    method: str
    bucket: str
    size: int = 0
    is_slow: bool = False


LISTING = Work("GET", "/listed")
SLOW_UPLOAD = Work("PUT", "/secret", MIB, is_slow=True)
SLOW_DOWNLOAD = Work("GET", "/secret", MIB, is_slow=True)
TRANSFERS = [
    Work(method, bucket, size, is_slow)
    for method in ("GET", "PUT")
    for bucket in ("/plain", "/secret")
    for size in SIZES
    for is_slow in (False, True)
]
# First all clients do different things, and then all do one of those that hold the most memory.
PHASES = [*TRANSFERS, LISTING], [SLOW_UPLOAD], [SLOW_DOWNLOAD], [LISTING]


def test_one_drive(certificates):
    with (
        limited_memory(LIMIT_BYTES) as limit,
        limited_node(limit, **KEPT, **tls_settings(certificates)) as node,
    ):
        check_many_clients([node], [limit])


def test_a_cluster_whose_clients_all_use_one_node(certificates):
    settings = NO_RESERVE | KEPT | tls_settings(certificates)
    with contextlib.ExitStack() as stack:
        limits = [stack.enter_context(limited_memory(LIMIT_BYTES)) for _ in range(3)]
        places = [Place(wrapper=limit.wrapper, settings=settings) for limit in limits]
        root = stack.enter_context(directory_on_disk())
        cluster = stack.enter_context(running_cluster(root, place_of=places.__getitem__))
        check_many_clients(cluster.nodes, limits)


def check_many_clients(nodes, limits):
    """Sends all requests to the first node, and probes all nodes."""
    store_objects(nodes[0])
    with contextlib.ExitStack() as stack:
        clients = [stack.enter_context(client_of(nodes[0])) for _ in range(CLIENTS)]
        pool = stack.enter_context(ThreadPoolExecutor(CLIENTS))
        # In this process, the threads of the clients would delay the probes.
        prober = stack.enter_context(ProcessPoolExecutor(1, multiprocessing.get_context("spawn")))
        urls = [f"{node.endpoint}/-/{check}" for node in nodes for check in ("live", "ready")]
        assert set(prober.map(probe, urls)) == {OK}
        for works in PHASES:
            hurry = threading.Event()
            stack.callback(hurry.set)
            running = [
                pool.submit(repeat, client, works[number % len(works)], f"upload-{number}", hurry)
                for number, client in enumerate(clients)
            ]
            probes = Counter()
            peak_bytes = 0
            deadline = time.monotonic() + PHASE_SECONDS
            while not all(future.done() for future in running):
                probes.update(prober.map(probe, urls))
                peak_bytes = max(peak_bytes, *(limit.read_used_bytes() for limit in limits))
                time.sleep(0.2)
                if time.monotonic() > deadline:
                    hurry.set()
            outcomes = Counter(outcome for future in running for outcome in future.result())
            print(f"{peak_bytes // MIB} MiB, requests: {outcomes}, health checks: {probes}")
            assert [node.process.poll() for node in nodes] == [None] * len(nodes)
            assert set(probes) == {OK}
            assert set(outcomes) <= {OK, SLOW_DOWN}
            assert outcomes[OK] >= CLIENTS // 4  # how many more get through depends on the machine


def store_objects(node):
    def put(path, body=b""):
        assert ask(node, "PUT", path, body)[0] == 200

    def put_listed(first):
        with client_of(node) as client:
            for number in range(first, LISTED_KEYS, FILLING_CLIENTS):
                assert client.ask("PUT", f"/listed/{number:060}")[0] == 200

    put("/plain")
    put("/listed")
    encrypt_by_default(node, "/secret")
    for bucket in "/plain", "/secret":
        for size in SIZES:
            put(f"{bucket}/{size}", CONTENT[:size])
    with ThreadPoolExecutor(FILLING_CLIENTS) as pool:
        list(pool.map(put_listed, range(FILLING_CLIENTS)))


def probe(url):
    """Returns the outcome of a health check on a new connection."""
    with contextlib.closing(connect_to(url, PROBE_SECONDS)) as connection:
        try:
            connection.request("GET", urlsplit(url).path)
            response = connection.getresponse()
            return OK if response.status == 200 else response.read().decode()
        except (OSError, http.client.HTTPException) as error:
            return repr(error)


def repeat(client, work, upload_key, hurry):
    """Repeats a request until `hurry` is set, which also ends all pauses. Returns the outcomes."""
    outcomes = []
    while not hurry.is_set():
        try:
            outcomes.append(send(client, work, upload_key, hurry))
        except (OSError, http.client.HTTPException) as error:
            outcomes.append(repr(error))
            client.close()
        hurry.wait(PAUSE_SECONDS)
    return outcomes


def connect(connection):
    """Returns a socket with the buffers and segments of a real network. Those of loopback would hold whole objects."""
    plain = socket.socket()
    plain.settimeout(connection.timeout)
    plain.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 64 * KIB)
    plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG, 1460)
    plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    with plain:
        plain.connect((connection.host, connection.port))
        return trusting_context().wrap_socket(plain)


def send(client, work, upload_key, hurry):
    """Sends one request, and returns its outcome."""
    if client.connection.sock is None:
        client.connection.sock = connect(client.connection)
    content = memoryview(CONTENT)[: work.size]
    pause_seconds = PAUSE_SECONDS if work.is_slow else 0
    if work.method == "PUT":
        connection = client.begin("PUT", f"{work.bucket}/{upload_key}", content, 0)
        with contextlib.suppress(ConnectionError, ssl.SSLEOFError):  # a refusal may come first
            for start in range(0, work.size, PIECE_BYTES):
                connection.sock.sendall(content[start : start + PIECE_BYTES])
                hurry.wait(pause_seconds)
    else:
        path = f"{work.bucket}/{work.size}" if work.size else work.bucket
        connection = client.begin("GET", path, b"", 0)
    response = connection.getresponse()
    if response.status != 200:
        return re.search(rb"<Code>(\w+)<", response.read())[1].decode()
    if work.method == "PUT":
        response.read()
        return OK
    if work is LISTING:
        page = response.read()
        is_short = b"<IsTruncated>true<" in page  # a busy drive may end a page early
        return OK if is_short or page.count(b"<Key>") == LISTED_KEYS else "missing keys"
    for start in range(0, work.size, PIECE_BYTES):
        expected = bytes(content[start : start + PIECE_BYTES])
        received = response.read(PIECE_BYTES)
        if received != expected:
            client.close()
            return "cut" if len(received) < len(expected) else WRONG_BYTES
        hurry.wait(pause_seconds)
    return OK

"""Starts new nodes for each benchmark case, puts load on them, and collects the results."""

import contextlib
import functools
import hashlib
import itertools
import os
import random
import secrets
import shutil
import tempfile
from collections import Counter
from collections.abc import Sequence
from pathlib import Path

import attrs

from tests.bench.chunked import ChunkedBody
from tests.bench.load import Result, run_load, signed
from tests.bench.report import Row, json_line
from tests.support.certificates import make_files
from tests.support.e2e.client import Client
from tests.support.e2e.cluster import Place, running_cluster
from tests.support.e2e.forking import ROOT as HERE
from tests.support.e2e.node import NO_RESERVE, NodeProcess
from tests.support.e2e.process_usage import (
    cpu_seconds,
    disk_bytes,
    family,
    free_bytes,
    peak_rss_mib,
    process_bytes,
    reset_peak_rss,
)

KIB, MIB, GIB = 1 << 10, 1 << 20, 1 << 30
DRIVES = 6
RESERVE_BYTES = 2 * GIB  # the logs of six drives, and a reserve for the machine
ALL = 600.0  # seconds for a load that ends by itself


def coded(size):
    """Returns the disk space that `size` bytes take with the code 4+2."""
    return size * 3 // 2


class NoSpaceError(Exception):
    """The disk has too little free space for the case."""


@attrs.frozen
class Measured:
    """The result of a load, with server CPU seconds and bytes per operation, and peak RSS in
    MiB.
    """

    result: Result
    cpu: float
    disk: float
    own: float
    rss: int


@attrs.define
class LoadedNode:
    """A running node with a bucket `bench`, and load for it."""

    node: NodeProcess
    directory: Path
    seconds: float
    peers: Sequence[NodeProcess] = ()  # other nodes, which take their part of the load
    load_processes: int = 1
    database_pid: int | None = None  # a server whose processes count as the node's

    def request(self, method, path, **more):
        """Returns a signed request for `measure`."""
        keys = self.node.access_key, self.node.secret_key
        return signed(self.node.endpoint, keys, method, path, **more)

    def ask(self, method, path, body=b"", query=""):
        """Sends one request, and returns the response body. Fails unless the status is 2xx."""
        client = Client(self.node.endpoint, self.node.access_key, self.node.secret_key)
        try:
            status, _, answer = client.ask(method, path, body, query)
        finally:
            client.close()
        assert 200 <= status < 300, f"{method} {path} was answered with {status}: {answer[:300]!r}"
        return answer

    def put_many(
        self, prefix, count, size, clients=32, bucket="bench", *, in_chunks=False, seconds=ALL
    ):
        """Stores `count` objects PREFIX0, PREFIX1, … with the same random bytes.

        With `in_chunks`, they are encoded as SDKs do. With `seconds`, it stops after that time.
        """
        body = os.urandom(size)
        if in_chunks:
            keys = self.node.access_key, self.node.secret_key
            put = functools.partial(ChunkedBody(body).request, self.node.endpoint, keys)
        else:
            digest = hashlib.sha256(body).hexdigest()
            put = functools.partial(self.request, "PUT", body=body, digest=digest)
        batches = [
            [put(path=f"/{bucket}/{prefix}{n}") for n in range(c, count, clients)]
            for c in range(min(clients, count))
        ]
        measured = self.measure(batches, seconds=seconds)
        assert seconds != ALL or measured.result.operations == count, (
            "time was over before all was stored"
        )
        return measured

    def put_and_get(self, prefix, count, size, clients):
        """Returns the results of `put_warm` and `get_warm`."""
        return self.put_warm(prefix, count, size, clients), self.get_warm(prefix, count, clients)

    def put_warm(self, prefix, count, size, clients):
        """Measures the PUTs of `count` objects, after others have opened connections and started threads."""
        self.put_many(f"warm-{prefix}", clients if size > MIB else 3 * clients, size, clients)
        return self.put_many(prefix, count, size, clients)

    def get_warm(self, prefix, count, clients):
        """Measures GETs of up to 1,000 of those objects that have been read before."""
        gets = [self.request("GET", f"/bench/{prefix}{n}") for n in range(min(count, 1000))]
        # Only the first GET of an object reads the disk, so a faster server would have a smaller share of those.
        self.measure([gets[c::clients] for c in range(clients)], seconds=ALL)
        return self.get_again(gets, clients)

    def mix(self, prefix, count, size, clients):
        """Measures 45 % GETs, 30 % HEADs, 15 % PUTs and 10 % DELETEs, as in warp's `mixed`."""
        body = os.urandom(size)
        digest = hashlib.sha256(body).hexdigest()
        batches = []
        for client in range(clients):
            rng = random.Random(client)
            methods = ["GET"] * 9 + ["HEAD"] * 6 + ["PUT"] * 3 + ["DELETE"] * 2
            rng.shuffle(methods)
            batch = []
            for method in methods:
                stored = f"/bench/{prefix}{rng.randrange(count)}"
                own = f"/bench/{prefix}new-{client}-{rng.randrange(2)}"
                if method == "PUT":
                    batch.append(self.request(method, own, body=body, digest=digest))
                else:
                    batch.append(self.request(method, own if method == "DELETE" else stored))
            batches.append(itertools.cycle(batch))
        return self.measure(batches, seconds=4 * self.seconds)

    def get_again(self, requests, clients, **more):
        """Measures these requests, which the clients send repeatedly."""
        return self.measure([itertools.cycle(requests[c::clients]) for c in range(clients)], **more)

    def list_processes(self):
        """Returns the ids of the processes that the store has now. Gateways may start during a load."""
        parents = [node.process.pid for node in (self.node, *self.peers)]
        parents += [self.database_pid] if self.database_pid else []
        return [pid for parent in parents for pid in family(parent)]

    def measure(self, batches, *, seconds=None):
        """Measures a load in which each client sends one batch. Fails on any error response."""

        def total(figure):
            return sum(map(figure, self.list_processes()))

        nodes = (self.node, *self.peers)
        for pid in self.list_processes():
            reset_peak_rss(pid)
        cpu, disk, own = total(cpu_seconds), disk_bytes(self.directory), total(process_bytes)
        result = run_load(
            [node.endpoint for node in nodes],
            batches,
            seconds=seconds or self.seconds,
            processes=self.load_processes,
        )
        assert result.operations, "nothing was answered"
        if result.errors:
            logs = "\n".join(f"{node.log}:\n{node.log.read_text()[-2000:]}" for node in nodes)
            raise AssertionError(f"errors, by status: {dict(Counter(result.errors))}\n{logs}")
        return Measured(
            result,
            (total(cpu_seconds) - cpu) / result.operations,
            (disk_bytes(self.directory) - disk) / result.operations,
            (total(process_bytes) - own) / result.operations,
            total(peak_rss_mib),
        )


@attrs.define
class Bench:
    """What all cases share. `seconds` is the length of a load that does not end by itself."""

    scratch: Path
    base: dict
    quick: bool
    seconds: float
    source: Path | None = None  # the checkout to measure, or None for this one
    wrapper: tuple[str, ...] = ()  # a command that runs each node
    rows: list[Row] = attrs.field(factory=list)
    keys: tuple[str, str] = attrs.field(
        factory=lambda: ("AK" + secrets.token_hex(9).upper(), secrets.token_hex(20))
    )  # of all fresh nodes, so that one load can go to several

    @contextlib.contextmanager
    def fresh_node(
        self, needed_bytes=0, *, tls=False, drives=DRIVES, url=None, stays_quiet=False, **settings
    ):
        """Yields a node on new directories, which are removed afterwards.

        `needed_bytes` is the free space that the case needs, in bytes. `settings` are environment variables
        without the prefix STORECTL_. Raises NoSpaceError.
        """
        directory = self.make_scratch(needed_bytes)
        node = NodeProcess(
            directory,
            drives,
            *self.keys,
            locations=(url,) if url else (),
            settings=_environment(directory, settings, tls=tls),
            source=self.source or HERE,
            wrapper=self.wrapper,
            stays_quiet=stays_quiet,
        )
        try:
            for number in range(1, drives + 1):
                node.drive(number).mkdir()
            node.start()
            loaded = LoadedNode(node, directory, self.seconds)
            loaded.ask("PUT", "/bench")
            yield loaded
            _stop([node])
        finally:
            if node.process is not None:
                node.kill()
            shutil.rmtree(directory)

    @contextlib.contextmanager
    def fresh_cluster(
        self,
        needed_bytes=0,
        *,
        tls=False,
        nodes=3,
        drives=DRIVES,
        workers=1,
        stays_quiet=False,
        **settings,
    ):
        """Yields nodes on three machines, which together have `drives` drives. See fresh_node."""
        directory = self.make_scratch(needed_bytes)
        environment = _environment(directory, settings, tls=tls)

        def place_of(number):
            return Place(
                source=self.source or HERE,
                wrapper=self.wrapper,
                settings=environment | {"STORECTL_NODE_MACHINE": f"machine{number % 3}"},
                stays_quiet=stays_quiet,
            )

        try:
            with running_cluster(
                directory, nodes=nodes, drives=drives // nodes, workers=workers, place_of=place_of
            ) as cluster:
                first, *peers = cluster.nodes
                loaded = LoadedNode(first, directory, self.seconds, peers)
                loaded.ask("PUT", "/bench")
                yield loaded
                _stop(cluster.nodes)
        finally:
            shutil.rmtree(directory)

    def make_scratch(self, needed_bytes):
        """Returns a new directory for `needed_bytes` bytes, which the caller must remove. Raises NoSpaceError."""
        wanted, free = needed_bytes + RESERVE_BYTES, free_bytes(self.scratch)
        if free < wanted:
            raise NoSpaceError(
                f"not enough space: {wanted / GIB:.1f} GiB are needed below {self.scratch}, {free / GIB:.1f} are free"
            )
        return Path(tempfile.mkdtemp(dir=self.scratch))

    def report(self, row, case, measured, *, size=0, baseline="", **more):
        """Adds the row of a load whose bodies have `size` bytes."""
        rate = measured.result.rate
        counted = rate * size / MIB if baseline.endswith("MiB/s") else rate
        self.add(
            Row(
                row=row,
                case=case,
                ops=round(rate, 2),
                mib_s=round(rate * size / MIB, 1) if size else None,
                p50_ms=round(measured.result.quantile(0.5) * 1e3, 2),
                p99_ms=round(measured.result.quantile(0.99) * 1e3, 2),
                cpu_us=round(measured.cpu * 1e6),
                disk_kib=round(measured.disk / KIB, 1),
                own_kib=round(measured.own / KIB, 1),
                rss_mib=measured.rss,
                ratio=round(counted / self.base[baseline], 3) if baseline else None,
                baseline=baseline,
                **more,
            )
        )

    def add(self, row):
        """Prints a row, and keeps it for the table."""
        self.rows.append(row)
        print(json_line(row), flush=True)


def _stop(nodes):
    """The CPU time of a killed node's workers would count as that of other programs."""
    running = [node for node in nodes if node.process is not None]
    for node in running:
        node.process.terminate()
    for node in running:
        node.wait_stopped()


def _environment(directory, settings, *, tls):
    """Returns the variables for these settings. With `tls` it makes a certificate in the directory."""
    if tls:
        make_files(directory)
        files = {"S3_TLS_CERTIFICATE": directory / "cert.pem", "S3_TLS_KEY": directory / "key.pem"}
        settings = settings | files
    return NO_RESERVE | {f"STORECTL_{name}": str(value) for name, value in settings.items()}

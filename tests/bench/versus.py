"""Compares storectl with MinIO: both run in turn under the same load, as one node and as three, over HTTP and HTTPS."""

import json
import os
import statistics
from collections import defaultdict

import attrs

from tests.bench.core import KIB, MIB, coded
from tests.bench.minio import fresh_minio
from tests.bench.paired import format_figure

CORES = len(os.sched_getaffinity(0))
SERVERS = ("storectl", "MinIO")
# The name and size of the objects, their number, and the number of clients.
SIZES = (
    ("4 KiB", 4 * KIB, 1000, 18),
    ("16 KiB", 16 * KIB, 600, 18),
    ("64 KiB", 64 * KIB, 600, 18),
    ("256 KiB", 256 * KIB, 270, 18),
    ("1 MiB", MIB, 180, 18),
    ("16 MiB", 16 * MIB, 18, 6),
)


@attrs.frozen
class Setup:
    """A way to deploy a store of six drives."""

    title: str
    nodes: int
    tls: bool
    is_cached: bool = (
        True  # otherwise all caches of storectl are off, as for a much larger data set
    )

    @property
    def workers(self):
        """The workers of each storectl node. Together the nodes use all cores, as MinIO does."""
        return max(1, CORES // self.nodes)


SETUPS = {
    "one-http": Setup("one node, HTTP", 1, tls=False),
    "one-https": Setup("one node, HTTPS", 1, tls=True),
    "three-http": Setup("three nodes, HTTP", 3, tls=False),
    "three-https": Setup("three nodes, HTTPS", 3, tls=True),
    "one-uncached": Setup("one node, HTTPS, no cache", 1, tls=True, is_cached=False),
    "three-uncached": Setup("three nodes, HTTPS, no cache", 3, tls=True, is_cached=False),
}


@attrs.frozen
class Sample:
    """One load on one server. CPU time is for each request, and CPU time and peak memory are those of all processes."""

    server: str
    setup: str
    request: str
    ops: float
    p99_ms: float
    cpu_ms: float
    rss_mib: float


def measure_server(bench, server, setup):
    """Runs all loads on a new store, and returns their samples. It also prints each as a line of JSON."""
    room = coded(sum(size * count for _, size, count, _ in SIZES))
    settings = {} if setup.is_cached else {"MEMORY_ROW_CACHE_MIB": 0}
    loads = _run_loads if setup.is_cached else _run_reads
    if server == "MinIO":
        store = fresh_minio(bench, nodes=setup.nodes, tls=setup.tls, room=room)
    elif setup.nodes == 1:
        store = bench.fresh_node(room, tls=setup.tls, NODE_WORKERS=setup.workers, **settings)
    else:
        store = bench.fresh_cluster(room, tls=setup.tls, workers=setup.workers, **settings)
    samples = []
    with store as node:
        node.load_processes = max(1, CORES // 2)
        for request, measured in loads(node, quick=bench.quick):
            result = measured.result
            figures = result.rate, result.quantile(0.99) * 1e3, measured.cpu * 1e3, measured.rss
            samples.append(Sample(server, setup.title, request, *(round(x, 3) for x in figures)))
            print(json.dumps(attrs.asdict(samples[-1])), flush=True)
    return samples


def _run_loads(node, *, quick):
    for name, size, count, clients in SIZES:
        stored = max(clients, count // 20) if quick else count
        put, get = node.put_and_get(f"{size}/", stored, size, clients)
        yield f"PUT {name}", put
        yield f"GET {name}", get
        if size == 4 * KIB:
            page = node.request("GET", "/bench", query=f"list-type=2&prefix={size}%2F")
            yield f"LIST {min(stored, 1000):,} keys", node.get_again([page] * 3, 3)


def _run_reads(node, *, quick):
    for name, size, _, clients in SIZES:
        if size in {4 * KIB, 64 * KIB}:
            _, get = node.put_and_get(f"{size}/", clients * (1 if quick else 5), size, clients)
            yield f"GET {name}", get


@attrs.frozen
class Cell:
    """The medians of both servers for one kind of request, and the ratio of their rates in each pair of runs."""

    ours: Sample
    theirs: Sample
    ratios: list[float]

    @property
    def ratio(self):
        """The rate of storectl ÷ that of MinIO."""
        return statistics.median(self.ratios)


def compare(samples):
    """Returns a cell for each setup and request that both servers have samples of."""
    grouped = defaultdict(lambda: {server: [] for server in SERVERS})
    for sample in samples:
        grouped[sample.setup, sample.request][sample.server].append(sample)
    return [
        Cell(_median(ours), _median(theirs), [a.ops / b.ops for a, b in zip(ours, theirs, strict=False)])
        for ours, theirs in (by_server.values() for by_server in grouped.values())
        if ours and theirs
    ]  # fmt: skip


def _median(samples):
    columns = zip(*(attrs.astuple(sample)[3:] for sample in samples), strict=True)
    return Sample(*attrs.astuple(samples[0])[:3], *map(statistics.median, columns))


def cells_table(cells):
    """Returns the cells as a Markdown table. Each figure of storectl is followed by that of MinIO."""
    lines = [
        "| setup | request | ratio | least … most | ops/s | MinIO | p99 ms | MinIO | CPU ms/op | MinIO | peak MiB | MinIO |",
        "|---|---|" + "---:|" * 10,
    ]
    for cell in cells:
        texts = [cell.ours.setup, cell.ours.request, f"{cell.ratio:.2f}"]
        texts.append(f"{min(cell.ratios):.2f} … {max(cell.ratios):.2f}")
        for column in ("ops", "p99_ms", "cpu_ms", "rss_mib"):
            texts += [format_figure(getattr(side, column)) for side in (cell.ours, cell.theirs)]
        lines.append("| " + " | ".join(texts) + " |")
    return "\n".join(lines)

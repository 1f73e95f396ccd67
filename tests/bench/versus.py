"""Compares storectl with MinIO or with another commit. Both run in turn under the same load, with default settings."""

import functools
import json
import os
import statistics
import traceback
from collections import defaultdict

import attrs

from cluster.base.capacity import fitting_workers, memory_bytes, usable_cores
from tests.bench.core import DRIVES, KIB, MIB, coded
from tests.bench.minio import fresh_minio, release
from tests.bench.paired import check_out, format_figure
from tests.support.e2e.process_usage import OtherWork

CORES = len(os.sched_getaffinity(0))
OURS, MINIO = "storectl", "MinIO"
_WORKERS = fitting_workers(usable_cores(), memory_bytes())  # the default


@attrs.frozen
class Load:
    """Objects that are stored and then read."""

    title: str
    size: int
    count: int
    clients: int


LOADS = {
    "4k": Load("4 KiB", 4 * KIB, 1000, 18),
    "16k": Load("16 KiB", 16 * KIB, 600, 18),
    "64k": Load("64 KiB", 64 * KIB, 600, 18),
    "256k": Load("256 KiB", 256 * KIB, 270, 18),
    "1m": Load("1 MiB", MIB, 180, 18),
    "16m": Load("16 MiB", 16 * MIB, 18, 6),
    "4k-alone": Load("4 KiB, 1 client", 4 * KIB, 200, 1),
    "64k-alone": Load("64 KiB, 1 client", 64 * KIB, 200, 1),
    "1m-alone": Load("1 MiB, 1 client", MIB, 50, 1),
}
_MIXED = Load("10 MiB", 10 * MIB, 40, 20)
REQUESTS = (
    *(f"{method}-{name}" for name in LOADS for method in ("put", "get")),
    "list-4k",
    "mixed-10m",
)


@attrs.frozen
class Setup:
    """A way to deploy a store, and the requests to measure."""

    title: str
    nodes: int
    tls: bool
    drives: int = DRIVES
    is_cached: bool = True  # otherwise storectl has no caches, as for a much larger data set
    requests: tuple[str, ...] = REQUESTS


_UNCACHED = {"tls": True, "is_cached": False, "requests": ("get-4k", "get-64k")}
SETUPS = {
    "drive-http": Setup("one drive, HTTP", 1, tls=False, drives=1),
    "drive-https": Setup("one drive, HTTPS", 1, tls=True, drives=1),
    "one-http": Setup("six drives, HTTP", 1, tls=False),
    "one-https": Setup("six drives, HTTPS", 1, tls=True),
    "three-http": Setup("three nodes, HTTP", 3, tls=False),
    "three-https": Setup("three nodes, HTTPS", 3, tls=True),
    "one-uncached": Setup("six drives, HTTPS, no cache", 1, **_UNCACHED),
    "three-uncached": Setup("three nodes, HTTPS, no cache", 3, **_UNCACHED),
}


def choose_setup(text):
    """Parses SETUP or SETUP:REQUEST,REQUEST. Returns None if a name is unknown."""
    name, _, chosen = text.partition(":")
    if name not in SETUPS or not chosen:
        return SETUPS.get(name)
    requests = tuple(chosen.split(","))
    return attrs.evolve(SETUPS[name], requests=requests) if set(requests) <= set(REQUESTS) else None


@attrs.frozen
class Sample:
    """One load on one server. CPU time is for each request, and CPU time and peak memory are those of all processes."""

    server: str
    setup: str
    request: str
    ops: float
    p50_ms: float
    p99_ms: float
    cpu_ms: float
    rss_mib: float


def compare(chosen, peer, bench, pairs):
    """Runs each setup on both stores back to back, alternating which goes first, and prints a table.

    `peer` is "minio" or a commit. Returns the samples, and whether a setup has failed.
    """
    source = bench.scratch / "peer"
    other = MINIO if peer == "minio" else check_out(peer, source)
    servers = [(bench, OURS), (attrs.evolve(bench, source=source), other)]
    samples, has_failed, others = [], False, OtherWork()
    for number in pairs:
        for setup in map(choose_setup, chosen):
            order = servers if number % 2 else servers[::-1]
            try:
                samples += [x for server in order for x in measure_server(*server, setup)]
            except Exception:  # the other setups are still of interest
                has_failed = True
                traceback.print_exc()
    title = f"MinIO {release()}" if peer == "minio" else f"Commit {other}"
    print(
        f"\n{title}. Six drives have 4+2. Synced writes. All nodes and the load share {CORES} cores. "
        f"Medians of {number} pairs. Other programs had {others.share():.0%} of the processors' time.\n"
    )
    print(cells_table(make_cells(samples), other))
    return samples, has_failed


def measure_server(bench, server, setup):
    """Runs all loads on a new store, and returns their samples. It also prints each as a line of JSON."""
    needed_bytes = coded(sum(load.size * load.count for load in LOADS.values()))
    settings = {"stays_quiet": True}
    if not setup.is_cached:
        settings["MEMORY_ROW_CACHE_MIB"] = 0
    if server == MINIO:
        store = fresh_minio(
            bench, nodes=setup.nodes, drives=setup.drives, tls=setup.tls, needed_bytes=needed_bytes
        )
    elif setup.nodes == 1:
        store = bench.fresh_node(
            needed_bytes, tls=setup.tls, drives=setup.drives, NODE_WORKERS=_WORKERS, **settings
        )
    else:
        store = bench.fresh_cluster(needed_bytes, tls=setup.tls, workers=_WORKERS, **settings)
    samples = []
    with store as node:
        node.load_processes = max(1, CORES // 2)
        for request, measured in _run_loads(node, setup.requests, quick=bench.quick):
            result = measured.result
            latencies = result.quantile(0.5) * 1e3, result.quantile(0.99) * 1e3
            figures = result.rate, *latencies, measured.cpu * 1e3, measured.rss
            samples.append(Sample(server, setup.title, request, *(round(x, 3) for x in figures)))
            print(json.dumps(attrs.asdict(samples[-1])), flush=True)
    return samples


def _run_loads(node, requests, *, quick):
    for name, load in LOADS.items():
        methods = {method for method in ("put", "get", "list") if f"{method}-{name}" in requests}
        if not methods:
            continue
        count = max(load.clients, load.count // 20) if quick else load.count
        put = node.put_warm(f"{name}/", count, load.size, load.clients)
        if "put" in methods:
            yield f"PUT {load.title}", put
        if "get" in methods:
            yield f"GET {load.title}", node.get_warm(f"{name}/", count, load.clients)
        if "list" in methods:
            page = node.request("GET", "/bench", query=f"list-type=2&prefix={name}%2F")
            yield f"LIST {count:,} keys", node.get_again([page] * 3, 3)
    if "mixed-10m" in requests:
        count = 2 if quick else _MIXED.count
        node.put_many("mixed/", count, _MIXED.size, _MIXED.clients)
        mix = functools.partial(node.mix, "mixed/", count, _MIXED.size, _MIXED.clients)
        mix()  # opens the connections and fills the caches, as the other loads do before they are measured
        yield f"mixed {_MIXED.title}", mix()


@attrs.frozen
class Cell:
    """The medians of both servers for one kind of request, and the ratio of their rates in each pair of runs."""

    ours: Sample
    theirs: Sample
    ratios: list[float]

    @property
    def ratio(self):
        """The rate of storectl ÷ that of the other server."""
        return statistics.median(self.ratios)


def make_cells(samples):
    """Returns a cell for each setup and request that both servers have samples of."""
    grouped = defaultdict(lambda: ([], []))
    for sample in samples:
        grouped[sample.setup, sample.request][sample.server != OURS].append(sample)
    return [
        Cell(_median(ours), _median(theirs), [a.ops / b.ops for a, b in zip(ours, theirs, strict=False)])
        for ours, theirs in grouped.values()
        if ours and theirs
    ]  # fmt: skip


def _median(samples):
    columns = zip(*(attrs.astuple(sample)[3:] for sample in samples), strict=True)
    return Sample(*attrs.astuple(samples[0])[:3], *map(statistics.median, columns))


def cells_table(cells, other=MINIO):
    """Returns the cells as a Markdown table. Each figure of storectl is followed by that of the other server."""
    lines = [
        "| setup | request | ratio | least … most |"
        + "".join(
            f" {x} | {other} |" for x in ("ops/s", "p50 ms", "p99 ms", "CPU ms/op", "peak MiB")
        ),
        "|---|---|" + "---:|" * 12,
    ]
    for cell in cells:
        texts = [cell.ours.setup, cell.ours.request, f"{cell.ratio:.2f}"]
        texts.append(f"{min(cell.ratios):.2f} … {max(cell.ratios):.2f}")
        for column in ("ops", "p50_ms", "p99_ms", "cpu_ms", "rss_mib"):
            texts += [format_figure(getattr(side, column)) for side in (cell.ours, cell.theirs)]
        lines.append("| " + " | ".join(texts) + " |")
    return "\n".join(lines)

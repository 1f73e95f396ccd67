"""Compares the CPU time of a request with that in another commit, also on a busy machine.

Both stores run at the same time, and get short bursts of the same requests in turn. Whatever else disturbs the machine
then affects both bursts of a pair alike, so the median of the pairs' ratios varies far less than that of whole runs.
"""

import contextlib
import hashlib
import os
import re
import statistics
from typing import NamedTuple

import attrs

from tests.bench.core import ALL, KIB, MIB
from tests.bench.load import run_load
from tests.bench.paired import check_out
from tests.bench.versus import SETUPS
from tests.support.e2e.process_usage import exact_cpu_seconds

_EVERYDAY = "put-4k,get-4k,put-64k,get-64k"
USUAL = [f"drive-http:{_EVERYDAY}", f"three-http:{_EVERYDAY}"]
_REQUEST = re.compile(r"(put|get)-([1-9][0-9]*)k(-alone)?")
_CLIENTS_PER_NODE = 16
_BURST_REQUESTS = 192
_BURST_BYTES = 24 * MIB
_WARMING_PAIRS = 2


class Burst(NamedTuple):
    """What one request of a burst has taken, in seconds."""

    cpu: float
    storage_cpu: float  # of the storage processes alone
    p50: float
    p99: float


def is_case(text):
    """Returns whether a text has the form SETUP:REQUEST,REQUEST."""
    setup, _, requests = text.partition(":")
    return setup in SETUPS and all(map(_REQUEST.fullmatch, requests.split(",")))


def compare(cases, commit, bench, *, pairs, workers):
    """Prints a line of a table for each request of each case."""
    source = bench.scratch / "base"
    print(f"Medians of {pairs} pairs of bursts. Ratios: here ÷ {check_out(commit, source)}.\n")
    print("| setup | request | CPU ms base | here | CPU | storage process | p50 | p99 |")
    print("|---|---|" + "---:|" * 6, flush=True)
    for case in cases:
        name, _, requests = case.partition(":")
        setup = SETUPS[name]
        with contextlib.ExitStack() as stack:
            stores = [
                stack.enter_context(_fresh_store(side, setup, workers))
                for side in (attrs.evolve(bench, source=source), bench)
            ]
            for request in requests.split(","):
                base, here = _measure_in_turn(stores, request, pairs)
                print(f"| {setup.title} | {request} | {_format_pairs(base, here)} |", flush=True)


def _fresh_store(bench, setup, workers):
    settings = {"stays_quiet": True, "tls": setup.tls, "drives": setup.drives}
    if not setup.is_cached:
        settings["MEMORY_ROW_CACHE_MIB"] = 0
    if setup.nodes == 1:
        return bench.fresh_node(NODE_WORKERS=workers, **settings)
    return bench.fresh_cluster(workers=workers, **settings)


def _measure_in_turn(stores, request, pairs):
    """Returns the bursts of each store."""
    method, kib, alone = _REQUEST.fullmatch(request).groups()
    body = os.urandom(int(kib) * KIB)
    count = max(4, min(_BURST_REQUESTS, _BURST_BYTES // len(body)))
    clients = 1 if alone else min(count, _CLIENTS_PER_NODE * (1 + len(stores[0].peers)))
    if method == "get":
        for store in stores:
            store.put_many(f"{request}/", count, len(body), clients)
    bursts = [[] for _ in stores]
    sides = list(zip(stores, bursts, strict=True))
    for turn in range(_WARMING_PAIRS + pairs):
        sides.reverse()
        for store, own in sides:
            if method == "get":
                requests = [store.request("GET", f"/bench/{request}/{n}") for n in range(count)] * 3
            else:
                requests = _make_puts(store, f"/bench/{request}/{turn}/", body, count)
            own.append(_send_burst(store, requests, clients))
    return [own[_WARMING_PAIRS:] for own in bursts]


def _make_puts(store, prefix, body, count):
    digest = hashlib.sha256(body).hexdigest()
    return [store.request("PUT", f"{prefix}{n}", body=body, digest=digest) for n in range(count)]


def _send_burst(store, requests, clients):
    nodes = (store.node, *store.peers)
    before = {pid: exact_cpu_seconds(pid) for pid in store.list_processes()}
    batches = [requests[client::clients] for client in range(clients)]
    result = run_load([node.endpoint for node in nodes], batches, seconds=ALL)
    assert not result.errors, f"errors, by status: {result.errors}"
    used = {pid: exact_cpu_seconds(pid) - before.get(pid, 0) for pid in store.list_processes()}
    return Burst(
        cpu=sum(used.values()) / len(requests),
        storage_cpu=sum(used[node.process.pid] for node in nodes) / len(requests),
        p50=result.quantile(0.5),
        p99=result.quantile(0.99),
    )


def _format_pairs(base, here):
    cells = [statistics.median(1e3 * burst.cpu for burst in side) for side in (base, here)]
    for field in Burst._fields:
        pairs = zip(base, here, strict=True)
        ratios = [getattr(ours, field) / getattr(theirs, field) for theirs, ours in pairs]
        cells.append(statistics.median(ratios))
    return " | ".join(f"{cell:.2f}" for cell in cells)

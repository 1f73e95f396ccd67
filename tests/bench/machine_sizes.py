"""Both ends of the range of machines: what a store takes at rest, and the rate that no number of cores can exceed.

That *ceiling* is computed, and no large machine is needed. The storage process holds one interpreter lock, so it can
use about one core. Its CPU time for a request therefore limits the cluster: the event loop alone gives an upper bound,
and all its threads give a lower one. The figure in the table is the lower one.
"""

import contextlib
import hashlib
import itertools
import json
import os
import statistics
import time
from collections import defaultdict

import attrs

from cli.serve.demand import QUIET_SECONDS
from cli.serve.supervisor import STORAGE_NAME, find_children
from tests.bench import versus
from tests.bench.core import GIB, KIB, MIB
from tests.bench.minio import fresh_minio
from tests.support.e2e.client import client_of
from tests.support.e2e.gateways import gateways_of
from tests.support.e2e.process_usage import (
    cpu_seconds,
    exact_cpu_seconds,
    main_thread_seconds,
    occupied_mib,
)
from tests.support.waiting import block_until

_WORKERS_AT_REST = 8
_SETTLING_SECONDS = 45
_RESTING_SECONDS = 60
_CEILING_SIZES = {"4 KiB": 4 * KIB, "1 MiB": MIB}
_CEILING_CLIENTS = 48
_CEILING_SECONDS = 10
_TRICKLE_SECONDS = 0.5
_STORAGE_NICENESS = 8  # so that requests queue there and share commits, as on a larger machine


@attrs.frozen
class Figure:
    """A measurement of this checkout, and perhaps that of MinIO with the bound of their ratio."""

    title: str
    ours: float
    theirs: float | None = None
    bound: str = ""


def compare(chosen, bench, pairs):
    """Runs the chosen cases, and prints a table of their medians."""
    found = defaultdict(list)
    for number in pairs:
        for name in chosen:
            for figure in CASES[name](bench, is_ours_first=bool(number % 2)):
                print(json.dumps(attrs.asdict(figure), ensure_ascii=False), flush=True)
                found[figure.title].append(figure)
    print(
        "\n| figure | here | MinIO | ratio | least … most | aim |\n|---|---:|---:|---:|---:|---:|"
    )
    for title, figures in found.items():
        ours = statistics.median(figure.ours for figure in figures)
        if figures[0].theirs is None:
            print(f"| {title} | {ours:.4g} | | | | |")
            continue
        ratios = [figure.ours / figure.theirs for figure in figures]
        theirs = statistics.median(figure.theirs for figure in figures)
        print(
            f"| {title} | {ours:.4g} | {theirs:.4g} | {statistics.median(ratios):.2f} "
            f"| {min(ratios):.2f} … {max(ratios):.2f} | {figures[0].bound} |"
        )


def _rest(bench, **_):
    """Idle stores do not disturb each other, so all are measured at once."""
    with bench.fresh_node(GIB, drives=1, stays_quiet=True, NODE_WORKERS=_WORKERS_AT_REST) as ours:
        with (
            fresh_minio(bench, nodes=1, drives=1, tls=False, needed_bytes=0) as minio,
            bench.fresh_cluster(stays_quiet=True, workers=_WORKERS_AT_REST) as cluster,
        ):
            time.sleep(_SETTLING_SECONDS)
            single, three = _measure_cpu_percent([ours, cluster])
            minio_mib = occupied_mib(minio.list_processes())
        yield Figure("one drive at rest, % of a core", single)
        yield Figure("three nodes at rest, % of a core", three)
        new_mib = occupied_mib(ours.list_processes())
        yield Figure("one drive at rest, MiB", new_mib, minio_mib, "≤ 1.1")
        ours.put_many("small-", 4000, 4 * KIB)
        ours.put_many("large-", 256, MIB)
        ours.get_warm("large-", 256, 32)
        assert gateways_of(ours.node)
        block_until(lambda: not gateways_of(ours.node), 3 * QUIET_SECONDS)
        time.sleep(_SETTLING_SECONDS)
        used_mib = occupied_mib(ours.list_processes())
        yield Figure(
            "the same after a load, against a new MinIO, MiB", used_mib, minio_mib, "≤ 1.1"
        )


def _measure_cpu_percent(stores):
    def read():
        return [sum(map(exact_cpu_seconds, store.list_processes())) for store in stores]

    before = read()
    time.sleep(_RESTING_SECONDS)
    return [100 * (b - a) / _RESTING_SECONDS for a, b in zip(before, read(), strict=True)]


def _ceiling(bench, **_):
    """Three machines with four drives each. Three nodes have three gateways each.

    Twelve nodes have none, because two cores cannot run that many processes. Their storage processes also serve the
    clients, so their ceiling is understated.
    """
    for name, shape in ("three", {"workers": 4}), ("twelve", {"nodes": 12}):
        with bench.fresh_cluster(2 * GIB, drives=12, **shape) as store:
            for title, ceiling in _measure_ceilings(store).items():
                yield Figure(f"ceiling of {name} nodes, PUTs of {title}", ceiling)


def _measure_ceilings(store):
    """Returns the ceiling in requests per second for each size."""
    nodes = [store.node, *store.peers]
    processes = []
    for node in nodes:
        storage = find_children(node.process.pid).get(STORAGE_NAME)
        if storage is not None:
            os.setpriority(os.PRIO_PROCESS, storage, _STORAGE_NICENESS)
        processes.append(storage or node.process.pid)
    time.sleep(_CEILING_SECONDS / 2)  # for the work that follows the start
    _, *fixed = _measure_cores(processes, lambda: _trickle(nodes))
    ceilings = {}
    for title, size in _CEILING_SIZES.items():
        store.put_many(f"warm-{size}-", 3 * _CEILING_CLIENTS, size, _CEILING_CLIENTS)
        batches = _sign_puts(store, size)
        measured, *busy = _measure_cores(
            processes, lambda batches=batches: store.measure(batches, seconds=_CEILING_SECONDS)
        )
        rate = measured.result.rate
        least, most = (
            rate * (1 - idle) / (used - idle) for used, idle in zip(busy, fixed, strict=True)
        )
        shown = {"nodes": len(nodes), "size": title, "rate": round(rate, 1)}
        shown |= {"fixed_cores": round(fixed[0], 3), "ceiling": [round(least), round(most)]}
        print(json.dumps(shown), flush=True)
        ceilings[title] = least
    return ceilings


def _sign_puts(store, size):
    body = os.urandom(size)
    digest = hashlib.sha256(body).hexdigest()
    count = 10_000 if size < MIB else 1000
    paths = [f"/bench/{size}-{number}" for number in range(count)]
    puts = [store.request("PUT", path, body=body, digest=digest) for path in paths]
    return [puts[client::_CEILING_CLIENTS] for client in range(_CEILING_CLIENTS)]


def _trickle(nodes):
    """Sends a rare PUT to each node. What the store then costs does not grow with the load.

    A read would not do, because the background tasks rest until something is written.
    """
    deadline = time.monotonic() + _CEILING_SECONDS
    with contextlib.ExitStack() as stack:
        clients = [stack.enter_context(client_of(node)) for node in nodes]
        for client in itertools.cycle(clients):
            assert client.ask("PUT", "/bench/trickle", b"x")[0] == 200
            time.sleep(_TRICKLE_SECONDS)
            if time.monotonic() > deadline:
                return


def _measure_cores(processes, work):
    """Returns the result of `work`, and the cores of the busiest process: of all its threads, and of its event loop."""
    clocks = cpu_seconds, main_thread_seconds
    before = {(clock, pid): clock(pid) for clock in clocks for pid in processes}
    begun = time.monotonic()
    result = work()
    seconds = time.monotonic() - begun
    used = [max(clock(pid) - before[clock, pid] for pid in processes) for clock in clocks]
    return result, used[0] / seconds, used[1] / seconds


def _bodies(bench, *, is_ours_first):
    servers = [versus.OURS, versus.MINIO] if is_ours_first else [versus.MINIO, versus.OURS]
    for cell, bound in (("three-https:get-16m", "≥ 0.75"), ("three-http:mixed-10m", "≥ 0.7")):
        setup = versus.choose_setup(cell)
        samples = {server: versus.measure_server(bench, server, setup)[0] for server in servers}
        ours = samples[versus.OURS]
        title = f"{ours.setup}, {ours.request}, per second"
        yield Figure(title, ours.ops, samples[versus.MINIO].ops, bound)


CASES = {"rest": _rest, "ceiling": _ceiling, "bodies": _bodies}

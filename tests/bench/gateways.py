"""A node with gateways: how much of a request stays in the storage process, and how soon a gateway is replaced.

The event loop of the storage process is the one resource of a node that more cores do not multiply. Its share of a
request is measured in CPU time, so two cores are enough to tell what a larger machine could do (ADR 24).
"""

import contextlib
import hashlib
import os
import signal
import time
from functools import partial

from cli.serve.supervisor import GATEWAY_NAME, STORAGE_NAME, find_children
from tests.bench.core import KIB, MIB, coded
from tests.bench.report import Row
from tests.support.e2e.client import Client
from tests.support.e2e.process_usage import cpu_seconds, main_thread_seconds, tcp_connections

WORKERS = 4  # three gateways, so the storage process serves no client
CLIENTS = 6  # for bodies


def gateways(bench):
    """Measures small objects over HTTP from 32 clients, and bodies over HTTPS."""
    small, volume = (2000, 192 * MIB) if bench.quick else (10_000, 768 * MIB)
    with bench.fresh_node(NODE_WORKERS=WORKERS) as loaded:
        measure = partial(_measure_share, bench, loaded.node)
        measure(
            "put-4k",
            "PUT 4 KiB",
            lambda: loaded.put_many("small-", small, 4 * KIB).result.operations,
        )
        for name, case, count in (
            ("get-4k", "GET 4 KiB, each once", small),
            ("hot-4k", "GET 4 KiB, 64 keys", 64),
        ):
            requests = [loaded.request("GET", f"/bench/small-{n % count}") for n in range(small)]
            batches = [requests[client::32] for client in range(32)]
            measure(
                name,
                case,
                lambda batches=batches: loaded.measure(batches, seconds=600).result.operations,
            )
        _replace_gateways(bench, loaded.node)
    with bench.fresh_node(coded(2 * volume), tls=True, NODE_WORKERS=WORKERS) as loaded:
        for mib in (1, 16):
            paths = [f"/bench/large-{mib}-{number}" for number in range(volume // (mib * MIB))]
            for method, body in (("PUT", os.urandom(mib * MIB)), ("GET", b"")):
                _measure_share(
                    bench, loaded.node, f"{method.lower()}-{mib}m", f"{method} {mib} MiB over HTTPS",
                    partial(_send_all, loaded, method, paths, body),
                )  # fmt: skip


def _measure_share(bench, node, name, case, load):
    """Runs `load`, which returns its number of requests."""
    children = find_children(node.process.pid)
    storage = children.pop(STORAGE_NAME)

    def read():
        return [
            sum(map(clock, pids))
            for clock in (main_thread_seconds, cpu_seconds)
            for pids in ([storage], children.values())
        ]

    before, count = read(), load()
    loop, gateway_loops, threads, gateway_threads = (
        round((after - earlier) / count * 1e6)
        for after, earlier in zip(read(), before, strict=True)
    )
    bench.add(
        Row(
            row=f"gateways.{name}", case=case, cpu_us=threads + gateway_threads,
            share=round(loop / (loop + gateway_loops), 2),
            note=f"event loops: storage {loop} µs, gateways {gateway_loops}; all threads: {threads}, {gateway_threads}",
        )
    )  # fmt: skip


def _send_all(loaded, method, paths, body):
    digest = hashlib.sha256(body).hexdigest()
    requests = [loaded.request(method, path, body=body, digest=digest) for path in paths]
    batches = [requests[client::CLIENTS] for client in range(CLIENTS)]
    return loaded.measure(batches, seconds=600).result.operations


def _replace_gateways(bench, node):
    """Kills the gateways in turn. One is back when its successor has answered a client."""
    found = []
    for number in range(1, WORKERS):
        name = f"{GATEWAY_NAME}{number}"
        former, killed = find_children(node.process.pid)[name], time.perf_counter()
        os.kill(former, signal.SIGKILL)
        while (pid := find_children(node.process.pid).get(name, former)) == former:
            assert time.perf_counter() < killed + 60, "the gateway is not replaced"
            time.sleep(0.005)
        with contextlib.ExitStack() as stack:
            while not tcp_connections(pid):
                assert time.perf_counter() < killed + 60, "the new gateway takes no client"
                client = Client(node.endpoint, node.access_key, node.secret_key)
                assert (
                    stack.enter_context(contextlib.closing(client)).ask("GET", "/bench/small-0")[0]
                    == 200
                )
                time.sleep(0.01)
            found.append(round(time.perf_counter() - killed, 2))
    bench.add(
        Row(
            row="gateways.replaced", case="a gateway is killed; the longest time until it is back",
            seconds=max(found), note=f"all: {found}",
        )
    )  # fmt: skip

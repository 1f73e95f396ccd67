"""Measures the resources of an idle node, and the startup time of the store for tests."""

import contextlib
import statistics
import time

from cli.serve.idle_memory import IDLE_POLL_SECONDS
from storectl.testing import running_store
from tests.bench.report import Row
from tests.support.e2e.client import Client
from tests.support.e2e.process_usage import cpu_seconds, family, peak_rss_mib, reset_peak_rss


def idle(bench):
    """Measures nodes of six drives: a new one with one worker, the same after many writes, and a gateway."""
    with bench.fresh_node() as node:
        _measure_idle(bench, node, "idle.node", "CPU for each second")
        count = 1000 if bench.quick else 20_000
        node.put_many("idle-", count, 100)
        time.sleep(2 * IDLE_POLL_SECONDS)  # until it has given memory back
        _measure_idle(bench, node, "idle.filled", f"the same after {count:,} PUTs")
    with bench.fresh_node(NODE_WORKERS=2) as node:
        _measure_idle(bench, node, "idle.gateway", "the same of a gateway that has yet to end")


def _measure_idle(bench, node, row, case):
    pid, seconds = family(node.node.process.pid)[-1], 10 if bench.quick else 60
    time.sleep(10)
    reset_peak_rss(pid)
    before = cpu_seconds(pid)
    time.sleep(seconds)
    cpu_us = round((cpu_seconds(pid) - before) / seconds * 1e6)
    bench.add(Row(row=row, case=case, cpu_us=cpu_us, rss_mib=peak_rss_mib(pid)))


def start(bench):
    """Measures the time from the start to the first response."""
    found = []
    for _ in range(5 if bench.quick else 41):
        begun = time.perf_counter()
        with running_store() as store:
            with contextlib.closing(
                Client(store.endpoint, store.access_key, store.secret_key)
            ) as client:
                assert client.ask("GET", "/")[0] == 200
            found.append(round(time.perf_counter() - begun, 3))
    bench.add(
        Row(
            row="start.testing", case="storectl.testing; the median", seconds=statistics.median(found),
            note=f"{min(found)} to {max(found)} s",
        )
    )  # fmt: skip

"""Measures the cost of the change feed, with small PUTs to buckets with and without a subscriber."""

import statistics
import tempfile
import time
from pathlib import Path

import pytest

from tests.bench.core import KIB
from tests.bench.report import Row
from tests.support.e2e.feed_follower import install_follower
from tests.support.e2e.process_usage import cpu_seconds, family

PAIRS = 10
_AFTERMATH_SECONDS = 0.6  # in which the last changes are queued, dropped and delivered


def feed(bench):
    """The ratio is the CPU time of a PUT without a subscriber ÷ that with one, which discards the changes."""
    with (
        tempfile.TemporaryDirectory(dir=bench.scratch) as site,
        pytest.MonkeyPatch.context() as patch,
    ):
        install_follower(Path(site))
        patch.setenv("PYTHONPATH", str(Path(site).resolve()))
        patch.setenv("STORECTL_NODE_EXTENSIONS", "follower")
        with bench.fresh_node() as node:
            _compare(bench, node, "feed.put", "one node", 3000)
        with bench.fresh_cluster() as node:
            _compare(bench, node, "feed.cluster-put", "three nodes", 800)


def _compare(bench, node, row, where, count):
    node.ask("PUT", "/followed")
    node.ask("PUT", "/followed", query="follow=")
    pids = [pid for one in (node.node, *node.peers) for pid in family(one.process.pid)]
    found = {"bench": [], "followed": []}
    for number in range(PAIRS):
        for bucket in sorted(found, reverse=number % 2 == 1):
            before = sum(map(cpu_seconds, pids))
            node.put_many(f"{number}-", count, 4 * KIB, bucket=bucket)
            time.sleep(_AFTERMATH_SECONDS)
            found[bucket].append((sum(map(cpu_seconds, pids)) - before) / count)
    ratios = [plain / followed for plain, followed in zip(*found.values(), strict=True)]
    bench.add(
        Row(
            row=row,
            case=f"PUT 4 KiB, 32 clients, {where}, with a subscriber",
            cpu_us=round(statistics.median(found["followed"]) * 1e6),
            ratio=round(statistics.median(ratios), 3),
            baseline="the same without",
        )
    )

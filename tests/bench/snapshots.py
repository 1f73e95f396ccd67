"""Measures what snapshots cost, in CPU time of a node with one drive.

    python -m tests.bench.snapshots [OBJECTS]

Overwrites go to a bucket without snapshots and to one with 30, in bursts whose order alternates. The other figures need
OBJECTS keys, by default 200,000, which the store writes and reads without HTTP.
"""

import json
import statistics
import sys
import tempfile
import time
from contextlib import asynccontextmanager
from pathlib import Path

import trio

from cli.client import send_request
from cluster.admin.api.snapshots import CreateSnapshot
from cluster.base.supervision import run_for_each
from cluster.erasure.profile import Profile
from cluster.objects.model import Snapshot, Versioning
from cluster.objects.snapshot_names import readable_name
from cluster.objects.snapshots.taking import free_space, remove_snapshots, take_snapshot
from tests.bench.rewind import send_all
from tests.support.e2e.node import running_node
from tests.support.e2e.process_usage import exact_cpu_seconds, peak_rss_mib
from tests.support.objects.local_store import open_store, put_request

KEPT_SNAPSHOTS = 30
HOT_KEYS = range(200)
BODY = bytes(4096)


def measure_overwrites(node):
    """Returns the ratios for the first overwrite after each snapshot, and for the second."""

    def burst(bucket):
        before = exact_cpu_seconds(node.process.pid)
        send_all(node, "PUT", HOT_KEYS, BODY, bucket)
        return exact_cpu_seconds(node.process.pid) - before

    for bucket in ("plain", "kept"):
        assert node.storectl("bucket", "create", bucket).returncode == 0
        burst(bucket)
    ratios = {"first_overwrite": [], "later_overwrite": []}
    for turn in range(KEPT_SNAPSHOTS + 18):
        send_request(node.state, CreateSnapshot("kept"))
        for measured in ratios.values():
            seconds = {bucket: burst(bucket) for bucket in ("plain", "kept")[:: (-1) ** turn]}
            if turn >= KEPT_SNAPSHOTS:
                measured.append(seconds)
    return {
        name: round(sum(one["kept"] for one in pairs) / sum(one["plain"] for one in pairs), 2)
        for name, pairs in ratios.items()
    }


@asynccontextmanager
async def timed(results, name):
    before = time.process_time()
    yield
    results[name] = round(time.process_time() - before, 2)


async def fill(store, bucket, numbers):
    await run_for_each(numbers, lambda n: store.put(bucket, b"%08d" % n, put_request(b"x")), 32)


async def empty(store, bucket, numbers):
    await run_for_each(numbers, lambda n: store.delete(bucket, b"%08d" % n), 32)


async def list_keys(store, bucket):
    start = b""
    while start is not None:
        page = await store.list(bucket, prefix=b"", delimiter=b"", start=start, limit=1000)
        start = page.resume


async def measure_taking(store):
    """Returns the median milliseconds of CPU time for a snapshot."""
    seconds = []
    for _ in range(15):
        bucket = await store.get_bucket("kept")
        before = time.process_time()
        await take_snapshot(store.context, bucket, Snapshot(0, "s", 0), may_rename=True)
        seconds.append(time.process_time() - before)
    return round(1000 * statistics.median(seconds), 1)


async def measure_large(root, objects):
    results = {}
    half = range(objects // 2)
    async with open_store(root, profile=Profile(1, 0)) as local:
        store = local.store
        await fill(store, await store.create_bucket("kept", "me", b""), range(1000))
        results["take_ms_1000"] = await measure_taking(store)
        await fill(store, await store.get_bucket("kept"), range(1000, objects))
        results[f"take_ms_{objects}"] = await measure_taking(store)
        results["filled_mib"] = peak_rss_mib("self")
        kept = await store.get_bucket("kept")
        await empty(store, kept, half)
        marked = await store.create_bucket("marked", "me", b"", Versioning.ENABLED)
        await fill(store, marked, half)
        await empty(store, marked, half)
        for name, bucket in (("list_past_kept", kept), ("list_past_markers", marked)):
            async with timed(results, name):
                start = b""
                while start is not None and start < b"%08d" % half[-1]:
                    page = await store.list(bucket, prefix=b"", delimiter=b"", start=start, limit=1)
                    start = page.resume
        async with timed(results, "list_snapshot"):
            await list_keys(
                store, await store.get_bucket(readable_name(kept, kept.snapshots.taken[-1]))
            )
        async with timed(results, "free_space"):
            kept = await remove_snapshots(store.context, kept, kept.snapshots.taken)
            await free_space(store.context, kept, rest)
        results["peak_mib"] = peak_rss_mib("self")
    return results


async def rest(_begun):
    await trio.lowlevel.checkpoint()


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as root:
        with running_node(Path(root, "node"), drives=1) as node:
            print(json.dumps(measure_overwrites(node)), flush=True)
        objects = int(sys.argv[1]) if sys.argv[1:] else 200_000
        print(json.dumps(trio.run(measure_large, Path(root, "store"), objects)))

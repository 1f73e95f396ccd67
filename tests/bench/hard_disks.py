"""Compares storectl with MinIO on models of hard disks (tests/disks), where seeks and flushes dominate.

It needs root.
"""

import contextlib
import itertools
import json
import random
import statistics
import tempfile
import threading
import time
import traceback
from collections import defaultdict
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import attrs

from tests.bench.core import KIB, MIB
from tests.bench.disk_servers import SERVERS
from tests.bench.load import run_load, signed
from tests.bench.minio import release
from tests.bench.paired import format_figure
from tests.support.disks.bucket import BUCKET, Bucket, hashed_keys
from tests.support.disks.namespace import enter_mount_namespace
from tests.support.waiting import block_until

_DATA_SHARDS = 4
_CLIENTS = 16  # of the full load
# The name and size of the objects, their greatest number, the number of clients, and the floor of the ratio.
_PUTS = (
    ("4 KiB", 4 * KIB, 4000, 16, 2),
    ("64 KiB", 64 * KIB, 2000, 16, 2),
    ("256 KiB", 256 * KIB, 1000, 16, 1.5),
    ("1 MiB", MIB, 400, 16, 1.5),
    ("16 MiB", 16 * MIB, 48, 8, 0.9),
)


@attrs.frozen
class Sample:
    """One measurement. `busy` is the percentage of the time in which the disks worked, and `busiest` that of one."""

    rate: float
    busy: float | None = None
    busiest: float | None = None
    p99_ms: float | None = None
    errors: int | None = None


class Meter:
    """Measures the disks from its creation on."""

    def __init__(self, disks):
        self._before, self._begun = {disk: disk.counters() for disk in disks}, time.monotonic()

    @property
    def seconds(self):
        """The time so far."""
        return time.monotonic() - self._begun

    def sample(self, amount, **others):
        """Returns the sample for this amount of work."""
        seconds, before = self.seconds, self._before
        busy = [100 * (one.counters() - before[one]).busy_seconds / seconds for one in before]
        return Sample(amount / seconds, statistics.mean(busy), max(busy), **others)


class Run:
    """The loads on one new store."""

    def __init__(self, server, *, is_quick):
        self.server, self._is_quick = server, is_quick
        self._seconds = 1.0 if is_quick else 5.0

    def keys(self, count, prefix="data"):
        """Returns hashed keys, fewer in a quick run."""
        return hashed_keys(count // 8 if self._is_quick else count, prefix)

    @contextlib.contextmanager
    def hard_disks(self):
        """Makes the disks as slow as hard disks within the block."""
        for disk in self.server.disks:
            disk.control.slowness = 1
        yield
        for disk in self.server.disks:
            disk.control.slowness = 0

    def requests(self, method, keys, clients, size=0):
        """Returns the signed requests of each client."""
        node, body = self.server.nodes[0], random.randbytes(size)
        pair = node.access_key, node.secret_key
        every = [
            signed(node.endpoint, pair, method, f"/{BUCKET}/{key}", body, digest="UNSIGNED-PAYLOAD")
            for key in keys
        ]
        return [every[client::clients] for client in range(clients)]

    def send(self, batches, seconds=None):
        """Returns the sample of a load, whose rate is that of the successful requests."""
        endpoints, meter = [node.endpoint for node in self.server.nodes], Meter(self.server.disks)
        result = run_load(endpoints, batches, seconds=seconds or self._seconds)
        errors, p99_ms = len(result.errors), 1e3 * result.quantile(0.99)
        return meter.sample(result.operations - errors, p99_ms=p99_ms, errors=errors)

    def fill(self, keys, size, clients):
        """Stores objects, and returns the names of their files on the first disk.

        The disks are slow meanwhile, because the timing of the writes decides where the files lie.
        """
        with self.hard_disks():
            assert not self.send(self.requests("PUT", keys, clients, size), 600).errors
        self.server.settle()
        return list(self.server.disks[0].path.glob(self.server.shard_files))

    def follow(self, progress, total, *, beside=lambda: None):
        """Returns the MB/s of background work from 15% to 90% of its bytes, or for the time of a load.

        It also returns the result of `beside`, which runs meanwhile.
        """
        block_until(lambda: progress() >= 0.15 * total, 300)
        with ThreadPoolExecutor() as pool:
            first, meter, result = progress(), Meter(self.server.disks), pool.submit(beside)
            while (last := progress()) < 0.9 * total and meter.seconds < self._seconds:
                time.sleep(0.05)
            return meter.sample((last - first) / 1e6), result.result()

    def rebuild(self, files, size, make_load=None):
        """Rebuilds the first disk. Returns the sample of that, and of the requests that `make_load` returns."""
        self.server.settle()
        self.server.start_with_new_disk()
        shard, left, batches = size // _DATA_SHARDS, set(files), make_load and make_load()

        def progress():
            left.difference_update(
                [one for one in left if one.exists() and one.stat().st_size >= shard]
            )
            return shard * (len(files) - len(left))

        with self._light_client(), self.hard_disks():
            self.server.start_rebuild()
            return self.follow(
                progress, shard * len(files), beside=lambda: batches and self.send(batches)
            )

    @contextlib.contextmanager
    def _light_client(self):
        """Sends two HEADs a second for one key."""
        done, bucket = threading.Event(), Bucket(self.server.nodes)

        def ask():
            while not done.wait(0.5):
                bucket.request("HEAD", hashed_keys(1)[0])

        with ThreadPoolExecutor() as pool:
            asking = pool.submit(ask)
            try:
                yield
            finally:
                done.set()
            asking.result()


def _puts(run):
    for name, size, count, clients, floor in _PUTS:
        batches = run.requests("PUT", run.keys(count, str(size)), clients, size)
        with run.hard_disks():
            yield f"PUT {name}, {clients} clients, ops/s", f"ratio ≥ {floor}", run.send(batches)
        run.server.settle()


def _cold_gets(run):
    # A cluster has to be filled with PUTs.
    keys = run.keys(20_000 if len(run.server.nodes) == 1 else 5000)
    run.server.load(keys, KIB)
    run.server.start_cold()
    batches = run.requests("GET", random.Random(0).sample(keys, len(keys) // 8), 32)
    with run.hard_disks():
        yield (
            f"cold GET 1 KiB of {len(keys):,}, 32 clients, ops/s",
            "ratio ≥ 1.5",
            run.send(batches),
        )


def _large_rebuild(run):
    sample, _ = run.rebuild(run.fill(run.keys(72), 16 * MIB, 8), 16 * MIB)
    yield "rebuild 16 MiB beside a light client, MB/s", "ratio ≥ 1.5", sample


def _background(run):
    """Measures the scrub and two rebuilds of one store. In the full load, half of the clients PUT, and half GET."""
    server, keys, prefixes = run.server, run.keys(800), (f"load{n}" for n in itertools.count())
    files = run.fill(keys, MIB, _CLIENTS)

    def full_load():
        gets = run.requests("GET", random.Random(0).sample(keys, len(keys)), _CLIENTS // 2)
        return gets + run.requests("PUT", run.keys(400, next(prefixes)), _CLIENTS // 2, MIB)

    def read_bytes():
        return statistics.mean(disk.counters().read_bytes for disk in server.disks)

    server.start_cold()
    with run.hard_disks():
        alone = run.send(full_load())
    yield "full load of 1 MiB, ops/s", "", alone
    server.settle()
    server.start_cold()
    with run.hard_disks():
        before = read_bytes()
        server.start_scrub()
        scrub, _ = run.follow(lambda: read_bytes() - before, len(keys) * MIB / _DATA_SHARDS)
    yield "scrub 1 MiB, MB/s", "≥ 50", scrub
    server.end_scrub()
    light, _ = run.rebuild(files, MIB)
    yield "rebuild 1 MiB beside a light client, MB/s", "ratio ≥ 3", light
    loaded, beside = run.rebuild(files, MIB, full_load)
    yield "rebuild 1 MiB under full load, MB/s", "", loaded
    yield "full load beside the rebuild, ops/s", "", beside
    yield (
        "part of its rate that the rebuild keeps",
        "≥ 0.25",
        Sample(_divide(loaded.rate, light.rate)),
    )
    yield "factor by which the rebuild raises the p99", "≤ 2", Sample(beside.p99_ms / alone.p99_ms)


CASES = {
    "put": _puts,
    "cold-get": _cold_gets,
    "rebuild-16m": _large_rebuild,
    "background-1m": _background,
}


def compare(chosen, shape, pairs, *, is_quick):
    """Runs each case on both stores, in alternating order, and prints a table.

    Returns the samples by title and aim, store and pair, and whether a case has failed.
    """
    enter_mount_namespace()
    rows, has_failed = defaultdict(lambda: {name: {} for name in SERVERS}), False
    for number in pairs:
        for case, name in itertools.product(chosen, SERVERS if number % 2 else reversed(SERVERS)):
            try:
                with contextlib.ExitStack() as stack:
                    root = Path(stack.enter_context(tempfile.TemporaryDirectory()))
                    run = Run(SERVERS[name](stack, root, shape), is_quick=is_quick)
                    for title, aim, sample in CASES[case](run):
                        rows[title, aim][name][number] = sample
                        print(
                            json.dumps({"server": name, "case": title} | attrs.asdict(sample)),
                            flush=True,
                        )
            except Exception:  # the other cases are still of interest
                has_failed = True
                traceback.print_exc()
    print(f"\nModels of hard disks, {shape}, 4+2. MinIO {release()}. MB/s are those of one drive.")
    print(f"\n{_table(rows)}")
    return rows, has_failed


def _table(rows):
    """Returns the medians. Each figure of storectl is followed by that of MinIO."""
    columns = "storectl", "disks busy %", "busiest %", "p99 ms", "errors"
    lines = [
        "| case | aim | ratio | " + "".join(f"{column} | MinIO | " for column in columns).rstrip(),
        "|---|---|" + "---:|" * (1 + 2 * len(columns)),
    ]
    for labels, by_server in rows.items():
        ours, theirs = by_server.values()
        cells = [
            [_divide(ours[pair].rate, theirs[pair].rate) for pair in ours.keys() & theirs.keys()]
        ]
        for field, side in itertools.product(attrs.fields_dict(Sample), (ours, theirs)):
            cells.append([getattr(sample, field) for sample in side.values()])
        lines.append("| " + " | ".join([*labels, *map(_median, cells)]) + " |")
    return "\n".join(lines)


def _divide(dividend, divisor):
    return dividend / divisor if dividend is not None and divisor else None


def _median(figures):
    known = [figure for figure in figures if figure is not None]
    return format_figure(statistics.median(known)) if known else ""

"""The case `scale`: what a node's work costs with a million objects, or 10,000 buckets, beside a small store.

Each store is one node with three drives (2+1), the fewest of which one can be replaced. The costs are CPU time, bytes
read from files and peak memory, because these do not depend on what else the machine does. See docs/scale.md.
"""

import contextlib
import random
import time

import attrs

from cli.client import send_request
from cluster.admin.api.buckets import ListBucketUsage
from cluster.admin.api.drives import ListDrives
from cluster.admin.api.healing import StartScrub
from cluster.admin.api.status import GetClusterStatus
from cluster.admin.api.traffic import GetMetrics
from cluster.engine.index.sqlite import INDEX_FILE
from tests.bench.core import ALL, KIB, MIB
from tests.bench.heavy import FILLED_BYTES, PAGE_KEYS, fill_stopped, page_query
from tests.bench.report import Row
from tests.support.console.driver import Console, running_browser
from tests.support.disks.fill import SHARDED_EVERY, body_of, key_of
from tests.support.e2e.live_index import read_live_index
from tests.support.e2e.node import lose_directory
from tests.support.e2e.process_usage import cpu_seconds, peak_rss_mib, read_bytes, reset_peak_rss

DRIVES = 3
SMALL = 10_000  # objects
_CLIENTS = 16
_POLL_SECONDS = 2.0  # as often as the console asks for the status
_SETTLE_SECONDS = 90.0  # a minute after its start, a node records the sizes of the buckets
_LIMIT_SECONDS = 7200.0
_PAGES = {
    "overview": "/",
    "bucket-page": "/buckets",
    "browse": "/objects/bench?prefix=filled/",
    "settings-page": "/buckets/bench/settings",
}


@attrs.frozen
class Cost:
    """The node's CPU time and the bytes that it has read for one operation, and its peak memory meanwhile."""

    case: str
    cpu_us: float
    read_kib: float
    rss_mib: int


def scale(bench):
    """The ratio is the CPU time in a store with 10,000 objects in one bucket ÷ that in the large store."""
    objects, buckets = (30_000, 500) if bench.quick else (1_000_000, 10_000)
    small = measure_store(bench, SMALL)
    for name, store, costs in (
        ("buckets", f"{buckets:,} buckets", lambda: measure_store(bench, SMALL, buckets)),
        ("objects", f"{objects:,} objects", lambda: measure_store(bench, objects)),
    ):
        for what, cost in costs().items():
            base = small[what]
            bench.add(
                Row(
                    row=f"scale.{name}-{what}",
                    case=f"{cost.case}, {store}",
                    cpu_us=round(cost.cpu_us),
                    rss_mib=cost.rss_mib,
                    ratio=round(base.cpu_us / max(cost.cpu_us, 1), 2),
                    baseline=f"{SMALL:,} objects: {base.cpu_us:.0f} µs, {base.rss_mib} MiB",
                    note=f"{cost.read_kib:.1f} KiB read, against {base.read_kib:.1f} KiB",
                )
            )


def measure_store(bench, objects, buckets=0):
    """Returns the costs, by name, in a store with a bucket of `objects`, and more buckets with one object each."""
    # The daily pass over the buckets would begin at a random time, and be counted for whatever runs then.
    settings = {"ADMIN_LISTEN": "127.0.0.1:0", "S3_LIFECYCLE_DAY_SECONDS": 10**9}
    with bench.fresh_node(objects * FILLED_BYTES, drives=DRIVES, **settings) as loaded:
        store = LargeStore(loaded, objects, buckets)
        store.fill()
        store.measure_starts()
        store.measure_requests()
        time.sleep(0 if bench.quick else _SETTLE_SECONDS)
        store.measure_administration()
        store.measure_console()
        store.measure_replacement()
        store.measure_idle(10 if bench.quick else 60)
        store.measure_scrub()
        return store.costs


class LargeStore:
    """A node whose bucket `bench` is filled, and the costs that have been measured on it."""

    def __init__(self, loaded, objects, buckets):
        self._loaded, self._node = loaded, loaded.node
        self._objects, self._buckets = objects, buckets
        self._rng = random.Random(1)
        self.costs = {}

    def fill(self):
        """Creates the buckets through S3, and loads the objects below it. The node is stopped afterwards."""
        request = self._loaded.request
        for start in range(0, self._buckets, 1000):  # signatures expire
            names = [f"more-{n:05}" for n in range(start, min(start + 1000, self._buckets))]
            self._send([request("PUT", f"/{name}") for name in names])
            self._send([request("PUT", f"/{name}/empty") for name in names])
        assert self._node.stop() == 0, "the node did not stop well"
        fill_stopped(self._node, "bench", self._objects, "--sharded")

    def measure_starts(self):
        """Starts the stopped node, kills it after some writes, and starts it again."""
        self._start("start", "start after a clean stop")
        self._loaded.put_many("unclean-", 500, 4 * KIB)
        self._node.kill()
        self._start("crash", "start after SIGKILL")
        with self._measuring("first-buckets", "the first ListBuckets after a start"):
            listed = self._loaded.ask("GET", "/").count(b"<Bucket>")
        assert listed == min(self._buckets + 1, 10_000)

    def _start(self, name, case):
        self._node.start()
        self._check_object(self._objects // 2)
        pid = self._node.process.pid
        cpu_us, read_kib = cpu_seconds(pid) * 1e6, read_bytes(pid) / KIB
        self.costs[name] = Cost(f"{case}, to the first GET", cpu_us, read_kib, peak_rss_mib(pid))

    def measure_requests(self):
        """Sends requests for keys from all over the bucket."""
        request = self._loaded.request
        starts = self._rng.choices(range(self._objects - PAGE_KEYS), k=50)
        pages = [request("GET", "/bench", query=page_query(key_of(start))) for start in starts]
        paths = [self._path(number) for number in self._rng.sample(range(self._objects), 2000)]
        prefixes = request("GET", "/bench", query="delimiter=%2F&list-type=2&prefix=f")
        for name, case, requests in (
            ("list", "LIST of 1,000 keys", pages),
            ("prefixes", "LIST that rolls all keys up", [prefixes] * 500),
            ("get", "GET of a key that is not cached", [request("GET", path) for path in paths]),
            ("put", "PUT of a new, empty object", [request("PUT", f"{p}-new") for p in paths]),
        ):
            with self._measuring(name, case, len(requests)):
                self._send(requests)

    def measure_administration(self):
        """Lists the buckets, and asks for the status, the usage and the metrics."""
        ask, state = self._loaded.ask, self._node.state
        usage = send_request(state, ListBucketUsage())
        assert sum(one.objects for one in usage) == self._objects + self._buckets + 2500
        for name, case, count, work in (
            ("buckets", "ListBuckets", 20, lambda: ask("GET", "/")),
            ("some-buckets", "ListBuckets with a prefix", 100, lambda: ask("GET", "/", query="prefix=b")),
            ("status", "the status", 100, lambda: send_request(state, GetClusterStatus())),
            ("usage", "the usage of all buckets", 20, lambda: send_request(state, ListBucketUsage())),
        ):  # fmt: skip
            with self._measuring(name, case, count):
                for _ in range(count):
                    work()
        self._scrape()  # loads a library
        with self._measuring("scrape", "a scrape of the metrics", 3):
            for _ in range(3):
                self._scrape()

    def _scrape(self):
        begun = time.monotonic()
        assert "cluster_objects" in send_request(self._node.state, GetMetrics())
        time.sleep(10 * (time.monotonic() - begun))  # until the node's cached readings have expired

    def measure_console(self):
        """Opens pages of the console in Chromium."""
        with running_browser() as browser:
            console = Console(browser.new_page())
            console.sign_in(self._node)
            console.visit("/nodes")
            for name, path in _PAGES.items():
                with self._measuring(name, f"the console's page {path}"):
                    console.visit(path)
                console.save_picture(f"{name}-{self._objects}-{self._buckets}")
        assert not console.problems, console.problems

    def measure_idle(self, seconds):
        """Measures the background work of a node without clients."""
        with self._measuring("idle", "a second without requests", seconds):
            time.sleep(seconds)

    def measure_replacement(self):
        """Replaces a lost drive, and checks that the new one has as many rows and shards as the others."""
        node, drive = self._node, self._node.drive(1)
        lose_directory(drive)
        drive.mkdir()
        node.status()  # finds that the drive has gone
        with self._measuring("replace", "replacing a drive, for each row", self._count(2)[0]):
            reported = node.storectl(
                "drive", "replace", str(drive), str(drive), "--force", "--yes", "--no-wait"
            )
            assert reported.returncode == 0, reported.stderr
            self._wait_for(lambda drives: all(one.is_complete for one in drives))
        assert self._count(1) == self._count(2), "the new drive differs from the others"
        for number in (0, 1, self._objects - SHARDED_EVERY, self._objects - 1):
            self._check_object(number)
        rows, size = self._count(1)[0], (drive / INDEX_FILE).stat().st_size
        print(f"the index of the new drive has {rows:,} rows in {size / MIB:.0f} MiB", flush=True)

    def measure_scrub(self):
        """Verifies everything on all drives."""
        state, begun_ms = self._node.state, time.time() * 1000

        def is_done(drives):
            scrubs = [one.scrub for one in drives]
            assert not any(one.corruptions for one in scrubs), "rows or shards are corrupt"
            return all((one.begun_ms or 0) >= begun_ms - 1 and one.progress == 1 for one in scrubs)

        rows = DRIVES * self._count(1)[0]
        with self._measuring("scrub", "scrubbing a drive, for each row", rows):
            send_request(state, StartScrub())
            self._wait_for(is_done)

    @contextlib.contextmanager
    def _measuring(self, name, case, count=1):
        pid = self._node.process.pid
        reset_peak_rss(pid)
        cpu, read = cpu_seconds(pid), read_bytes(pid)
        yield
        cpu_us, read_kib = (cpu_seconds(pid) - cpu) * 1e6, (read_bytes(pid) - read) / KIB
        cost = self.costs[name] = Cost(case, cpu_us / count, read_kib / count, peak_rss_mib(pid))
        print(cost, flush=True)

    def _send(self, requests):
        self._loaded.measure([requests[c::_CLIENTS] for c in range(_CLIENTS)], seconds=ALL)

    def _path(self, number):
        return f"/bench/{key_of(number).decode()}"

    def _check_object(self, number):
        assert self._loaded.ask("GET", self._path(number)) == body_of(number, sharded=True)

    def _count(self, drive):
        """Returns the numbers of a drive's rows and shards."""
        return read_live_index(
            self._node.drive(drive), lambda index: (index.count("head"), index.count("shard"))
        )

    def _wait_for(self, condition):
        deadline = time.monotonic() + _LIMIT_SECONDS
        while not condition(send_request(self._node.state, ListDrives())):
            assert time.monotonic() < deadline, "the work does not end"
            time.sleep(_POLL_SECONDS)

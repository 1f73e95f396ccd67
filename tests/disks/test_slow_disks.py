"""Disks that are slow, but within drive.timeout_seconds, make requests slow and not fail."""

import itertools
import os
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.support.disks.bucket import hashed_keys
from tests.support.disks.disk import KIB, MIB
from tests.support.disks.store import Shape, running_store

SPIN_UP_SECONDS = 12


def test_a_cold_listing_succeeds_and_lets_reads_pass(tmp_path):
    keys = hashed_keys(20_000)
    with running_store(tmp_path, Shape()) as store, ThreadPoolExecutor() as pool:
        store.load(keys, KIB)
        store.start_cold()
        store.set_slowness(1)
        listing, waits = pool.submit(store.bucket.list_names, "data/", "/"), []
        for key in itertools.takewhile(lambda _: not listing.done(), keys):
            # Unlike wall-clock time, the busy time of the disks does not grow on a loaded machine.
            before = {disk: disk.counters() for disk in store.disks}
            store.bucket.check(key)
            waits.append(max((disk.counters() - before[disk]).busy_seconds for disk in before))
        assert listing.result() == [f"data/{number:02x}/" for number in range(256)]
        assert max(waits) < 1


@pytest.mark.parametrize(
    "shape", [Shape(workers=2), Shape("ext4", nodes=3), Shape("btrfs", drives=1)], ids=str
)
def test_requests_wait_for_disks_that_spin_up(tmp_path, shape):
    keys = hashed_keys(600)
    with running_store(tmp_path, shape) as store, ThreadPoolExecutor(5) as pool:
        store.bucket.put("large", MIB)
        store.load(keys, KIB)
        store.start_cold()
        store.set_slowness(1)
        begun = time.monotonic()
        for disk in store.disks:
            disk.stall(SPIN_UP_SECONDS)
        requests = [
            pool.submit(store.bucket.check, keys[300]),
            pool.submit(store.bucket.check, "large"),
            pool.submit(store.bucket.check_listing),
            pool.submit(store.bucket.put, "new/small", 4 * KIB),
            pool.submit(store.bucket.put, "new/large", 16 * MIB),
        ]
        assert [request.exception() for request in requests] == [None] * len(requests)
        assert time.monotonic() - begun >= SPIN_UP_SECONDS
        assert "DriveTakenOut" not in store.log()


def test_concurrent_cold_listings_succeed_through_the_gateways_of_a_cluster(tmp_path):
    keys = hashed_keys(400)
    with running_store(tmp_path, Shape(nodes=3, workers=2)) as store:
        store.bucket.put_all(keys, KIB)
        store.wait_healthy()
        store.set_slowness(5)
        for disk in store.disks:
            evict(disk.path)
            disk.stall(SPIN_UP_SECONDS)
        with ThreadPoolExecutor(32) as pool:
            requests = [pool.submit(store.bucket.check_listing, "data/") for _ in range(16)]
            requests += [pool.submit(store.bucket.check, key) for key in keys[::60]]
            requests += [pool.submit(store.bucket.put, f"new/{n}", MIB) for n in range(3)]
        store.set_slowness(0)
        assert [request.exception() for request in requests] == [None] * len(requests)
        assert "DriveTakenOut" not in store.log()


def evict(drive):
    """Removes an index from the page cache while its node runs."""
    for path in drive.glob("meta.db*"):
        with path.open("rb") as file:
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)

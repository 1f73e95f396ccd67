"""All disks lose a random half of their unflushed writes at one instant, under load."""

import contextlib
import itertools
import random
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.support.disks.bucket import RequestFailedError
from tests.support.disks.disk import KIB, MIB
from tests.support.disks.store import Shape, Store, running_store
from tests.support.waiting import block_until

SIZES = 100, 4 * KIB, 4 * KIB, 60 * KIB, 60 * KIB, 300 * KIB, MIB, 5 * MIB
CLIENTS = 12


def cut_power_under_load(store: Store, prefix: str) -> None:
    def write(client: int) -> None:
        with contextlib.suppress(RequestFailedError):
            for number in itertools.count():
                store.bucket.put(key := f"{prefix}/{client}/{number}", random.choice(SIZES))
                if random.random() < 0.2:
                    store.bucket.delete(key)

    def cut_in(seconds: float) -> None:
        instant = time.monotonic() + seconds
        for disk in store.all_disks:
            disk.control.cut_at = instant

    store.set_slowness(1)
    cut_in(3600)  # from now on, the disks keep track of unflushed writes
    enough = len(store.bucket.expected) + 50
    with ThreadPoolExecutor(CLIENTS) as pool:
        writers = pool.map(write, range(CLIENTS))
        try:
            block_until(lambda: len(store.bucket.expected) >= enough)
            cut_in(random.uniform(0.1, 0.5))
            block_until(lambda: all(disk.control.is_off for disk in store.all_disks))
        finally:
            store.kill()
        list(writers)
    store.set_slowness(0)


def restart_and_check(store: Store) -> None:
    store.start_cold()
    store.bucket.check_all()
    store.wait_healthy()


@pytest.mark.parametrize(
    "shape",
    [
        Shape("xfs"),
        Shape("ext4", nodes=3),
        Shape("btrfs", workers=2),
        Shape("ext4", drives=1),
        Shape(ssds=3),
    ],
    ids=str,
)
def test_every_acknowledged_write_survives(tmp_path, shape):
    with running_store(tmp_path, shape) as store:
        for prefix in "first", "second":
            cut_power_under_load(store, prefix)
            restart_and_check(store)
        assert store.scrub() == 0


def test_a_disk_that_ignores_flushes_does_lose_writes(tmp_path):
    with running_store(tmp_path, Shape(drives=1)) as store:
        store.disks[0].control.ignores_flushes = True
        cut_power_under_load(store, "lost")
        assert store.disks[0].control.lost_writes
        with pytest.raises((AssertionError, OSError)):
            restart_and_check(store)

"""Outside the scrub window, a store without clients leaves its disks alone."""

import time

import pytest

from cluster.admin.api.healing import SetScrubWindow
from tests.disks.bucket import hashed_keys
from tests.disks.disk import KIB, MIB
from tests.disks.store import Shape, running_store

REST_SECONDS = 150


@pytest.mark.parametrize("shape", [Shape(), Shape("ext4", nodes=3, workers=2)], ids=str)
def test_disks_come_to_rest_although_the_status_is_polled(tmp_path, shape):
    with running_store(tmp_path, shape, settings={"STORECTL_HEALING_SCRUB_DAYS": "0.01"}) as store:
        hour = (time.gmtime().tm_hour + 12) % 24
        store.admin(SetScrubWindow(f"{hour}:00-{hour}:30"))
        store.bucket.put_all(hashed_keys(300), KIB)
        store.bucket.put_all(hashed_keys(20, "large"), MIB)
        store.wait_healthy()
        store.start_cold()
        counters, used_at = None, time.monotonic()
        deadline = used_at + 600
        while time.monotonic() < used_at + REST_SECONDS:
            assert used_at < deadline
            store.problems()
            if counters != (counters := [disk.counters() for disk in store.all_disks]):
                used_at = time.monotonic()
            time.sleep(5)

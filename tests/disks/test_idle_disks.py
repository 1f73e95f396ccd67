"""Outside the scrub window, a store without clients leaves its disks alone."""

import time
from pathlib import Path

import pytest

from cluster.admin.api.healing import SetScrubWindow
from tests.support.disks.bucket import hashed_keys
from tests.support.disks.disk import KIB, MIB
from tests.support.disks.store import Shape, running_store
from tests.support.metrics.scraping import ADMIN_LISTENER, fetch

REST_SECONDS = 150
SETTINGS = ADMIN_LISTENER | {"STORECTL_HEALING_SCRUB_DAYS": "0.01"}


@pytest.mark.parametrize("shape", [Shape(), Shape("ext4", nodes=3, workers=2)], ids=str)
def test_disks_become_idle_although_they_are_monitored_and_lose_their_cache(tmp_path, shape):
    with running_store(tmp_path, shape, settings=SETTINGS) as store:
        hour = (time.gmtime().tm_hour + 12) % 24
        store.admin(SetScrubWindow(f"{hour}:00-{hour}:30"))
        store.bucket.put_all(hashed_keys(300), KIB)
        store.bucket.put_all(hashed_keys(20, "large"), MIB)
        token = store.nodes[0].storectl("token", "create", "scraper", "--allow=admin:GetMetrics")
        store.wait_healthy()
        store.start_cold()
        urls = [node.admin_url for node in store.nodes]
        files = {disk: list(filter(Path.is_file, disk.path.rglob("*"))) for disk in store.all_disks}
        counters, used_at = None, time.monotonic()
        deadline = used_at + 600
        while time.monotonic() < used_at + REST_SECONDS:
            assert used_at < deadline
            for disk, paths in files.items():
                disk.evict(paths)
            store.problems()
            for url in urls:
                assert fetch(url, "/metrics", token.stdout.strip())[0] == 200
            if counters != (counters := [disk.counters() for disk in store.all_disks]):
                used_at = time.monotonic()
                print(time.strftime("%X"), [(one.reads, one.writes) for one in counters])
            time.sleep(15)

"""Runs storectl or MinIO on six model disks, behind one interface. The disks are fast unless a case slows them."""

import contextlib
import json
import shutil

from cluster.admin.api.drives import ReplaceDrive
from cluster.admin.api.healing import GetScrubStatus, StartScrub
from tests.bench.core import DRIVES
from tests.bench.minio import choose_addresses
from tests.support.disks.bucket import BUCKET, Bucket
from tests.support.disks.disk import mounted_disk
from tests.support.disks.store import running_store
from tests.support.e2e.client import Client
from tests.support.minio.cluster import running_minio_cluster
from tests.support.waiting import block_until


class Storectl:
    """A store of storectl. `shard_files` is the pattern of its shard files on a disk."""

    shard_files = "shards/*/*"

    def __init__(self, stack, root, shape):
        self._store = store = stack.enter_context(running_store(root, shape))
        self.nodes, self.disks = store.nodes, store.disks
        self.start_cold, self.load, self.settle = store.start_cold, store.load, store.wait_healthy

    def start_scrub(self):
        """Begins to verify all data."""
        self._scrub_begun_ms = self._store.admin(GetScrubStatus()).now_ms
        self._store.admin(StartScrub())

    def end_scrub(self):
        """Waits for the scrub, which would go on after a restart."""
        admin = self._store.admin
        block_until(lambda: (admin(GetScrubStatus()).checked_ms or 0) >= self._scrub_begun_ms, 300)

    def start_with_new_disk(self):
        """Restarts with empty caches, and with an empty first disk."""
        self._store.stop()
        self.disks[0].format()
        self.start_cold()

    def start_rebuild(self):
        """Begins to fill the first disk."""
        self._store.admin(ReplaceDrive(old=str(self.disks[0].path)))


class Minio:
    """The same for MinIO."""

    shard_files = f"{BUCKET}/**/part.1"
    _KEYS = "benchmark", "benchmark-secret"

    def __init__(self, stack, root, shape):
        self._root, self._addresses = root, choose_addresses(shape.nodes)
        self.disks = [
            stack.enter_context(mounted_disk(root / f"drive{number}", shape.file_system))
            for number in range(DRIVES)
        ]
        self._running = stack.enter_context(contextlib.ExitStack())
        self.start_cold()
        Bucket(self.nodes).request("PUT")

    def start_cold(self, drives=DRIVES):
        """Starts or restarts with empty caches, and waits until so many drives are in service."""
        self._running.close()
        for disk in self.disks:
            disk.remount()
        self.nodes = self._running.enter_context(
            running_minio_cluster(self._root, self._addresses, self._KEYS)
        )
        for node in self.nodes:
            node.wait_ready(self._root, drives)

    def load(self, keys, size):
        """Stores many inline objects as copies of the first one's files, and leaves the store stopped."""
        Bucket(self.nodes).put(keys[0], size)
        self._running.close()
        for bucket in (disk.path / BUCKET for disk in self.disks):
            for key in keys[1:]:
                (bucket / key).mkdir(parents=True)
                shutil.copyfile(bucket / keys[0] / "xl.meta", bucket / key / "xl.meta")

    def settle(self):
        """Does nothing, because a PUT waits for all drives."""

    def start_scrub(self):
        """Begins what `mc admin heal --recursive --scan deep` does."""
        options = json.dumps({"recursive": True, "scanMode": 2}).encode()
        with contextlib.closing(Client(self.nodes[0].endpoint, *self._KEYS)) as client:
            status, _, answer = client.ask("POST", f"/minio/admin/v3/heal/{BUCKET}", options)
        assert status == 200, answer

    def end_scrub(self):
        """Does nothing, because a restart ends it."""

    def start_with_new_disk(self):
        """See Storectl."""
        self._running.close()
        self.disks[0].format()
        self.start_cold(DRIVES - 1)

    def start_rebuild(self):
        """Does nothing, because MinIO finds an empty disk ten seconds after its start."""


SERVERS = {"storectl": Storectl, "MinIO": Minio}

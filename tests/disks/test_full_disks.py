"""Real file systems fill up, with objects and with the files of another program."""

from pathlib import Path

import pytest

from tests.support.disks.bucket import RequestFailedError, hashed_keys
from tests.support.disks.disk import GIB, KIB, MIB
from tests.support.disks.store import Shape, Store, running_store
from tests.support.waiting import block_until


def try_put(store: Store, key: str, size: int) -> int | None:
    try:
        store.bucket.put(key, size)
    except RequestFailedError as error:
        return error.status
    return 200


@pytest.mark.parametrize("shape", [Shape("btrfs"), Shape("btrfs", nodes=3, workers=2)], ids=str)
def test_one_full_copy_on_write_drive_fails_no_request(tmp_path, shape):
    with running_store(tmp_path, shape, disk_bytes=GIB) as store:
        store.bucket.put_all(hashed_keys(10), MIB)
        store.disks[0].fill()
        store.bucket.put_all(hashed_keys(50, "small"), 4 * KIB)
        store.bucket.put_all(hashed_keys(5, "large"), MIB)
        store.bucket.check_all()
        assert store.is_running()
        store.disks[0].free()
        store.wait_healthy()
        # A store into a mapped file needs free space here, and ends the process if there is none.
        assert str(tmp_path) not in Path(f"/proc/{store.nodes[0].process.pid}/maps").read_text()


@pytest.mark.parametrize(
    "shape", [Shape("xfs", workers=2), Shape("ext4", nodes=3), Shape("btrfs")], ids=str
)
def test_a_full_store_stays_readable_and_recovers(tmp_path, shape):
    with running_store(tmp_path, shape, disk_bytes=320 * MIB) as store:
        for disk in store.disks:
            disk.fill(leaving_bytes=45 * MIB)
        statuses = (try_put(store, key, 2 * MIB) for key in hashed_keys(150))
        assert next(status for status in statuses if status != 200) == 507
        assert store.bucket.expected
        for disk in store.disks:
            disk.fill()
        assert {try_put(store, key, 4 * KIB) for key in hashed_keys(200, "small")} <= {200, 507}
        store.bucket.check_all()
        for disk in store.disks:
            disk.free()
        store.wait_healthy()
        # Each process learns of the space by itself. Requests go to the nodes in turn, but to any of their workers.
        block_until(lambda: all(try_put(store, "first", MIB) == 200 for _ in range(30)))
        store.bucket.put_all(hashed_keys(10, "later"), MIB)
        store.bucket.check_all()

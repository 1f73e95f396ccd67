"""A bad sector in an index costs the rows in it, and neither the drive nor its shard files."""

from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from cluster.admin.api.drives import ListDrives
from cluster.engine.index.sqlite import INDEX_FILE
from cluster.engine.local.index_damage.journal.entries import JOURNAL_FILE
from tests.support.disks.bucket import RequestFailedError, hashed_keys
from tests.support.disks.disk import KIB, MIB, Disk
from tests.support.disks.index_pages import leaf_with_keys, settle_index
from tests.support.disks.model import Defect
from tests.support.disks.store import Shape, Store, running_store
from tests.support.disks.sweep.inspection import keeps_pages
from tests.support.waiting import block_until

KEYS = sorted(hashed_keys(300))
LARGE = KEYS[::10]  # so that most leaves name shard files


def populate(store: Store) -> None:
    store.bucket.put_all(LARGE, 300 * KIB)
    store.wait_healthy()
    store.load([key for key in KEYS if key not in LARGE], 4 * KIB)


def damage_leaves(disks: list[Disk]) -> list[Defect]:
    """Gives each disk a bad sector in its index, under different keys."""
    return [
        disk.make_unreadable(INDEX_FILE, leaf_with_keys(disk.path, "data/", number / 7).offset)
        for number, disk in enumerate(disks, 1)
    ]


def shard_files(disks: list[Disk]) -> set[tuple[Path, int, int]]:
    paths = [path for disk in disks for path in disk.path.glob("shards/*/*")]
    return {(path, path.stat().st_ino, path.stat().st_mtime_ns) for path in paths}


def heal(store: Store) -> None:
    store.scrub()
    store.wait_healthy()


def assert_indexes_are_whole(store: Store) -> None:
    """Reads all indexes from the medium. Each must have every key again."""
    block_until(lambda: not any(keeps_pages(disk.path) for disk in store.disks))
    store.stop()
    for disk in store.disks:
        disk.remount()
        heads = b"".join(page.content for page in settle_index(disk.path) if page.tree == "head")
        assert [key for key in KEYS if key.encode() not in heads] == [], disk.path


def test_three_drives_have_a_bad_leaf(tmp_path):
    with running_store(tmp_path, Shape("ext4", workers=2)) as store:
        populate(store)
        defects = damage_leaves(store.disks[:3])
        store.start_cold()
        store.bucket.put("new", MIB)
        store.bucket.check_all()
        heal(store)
        assert all(defect.hits for defect in defects)
        assert_indexes_are_whole(store)


@pytest.mark.parametrize("shape", [Shape(), Shape("ext4", nodes=3)], ids=str)
def test_a_dead_disk_is_replaced_while_two_others_have_a_bad_leaf(tmp_path, shape):
    with running_store(tmp_path, shape) as store:
        populate(store)
        defects, dead = damage_leaves(store.disks[1:3]), store.disks[-1]
        dead.format()
        store.start_cold()
        replaced = store.nodes[-1].storectl(
            "drive", "replace", str(dead.path), "--yes", "--no-wait"
        )
        assert replaced.returncode == 0, replaced.stderr
        store.bucket.put("new", MIB)
        store.bucket.check_all()
        store.wait_healthy()
        heal(store)
        assert all(defect.hits for defect in defects)
        assert len(shard_files([dead])) == len(LARGE) + 1
        assert_indexes_are_whole(store)


@pytest.mark.parametrize(
    "shape", [Shape(), Shape("btrfs"), Shape("ext4", nodes=3, workers=2)], ids=str
)
def test_every_drive_has_a_bad_leaf_and_the_store_heals_while_it_serves(tmp_path, shape):
    with running_store(tmp_path, shape) as store, ThreadPoolExecutor() as pool:
        drives = {one.drive for one in store.admin(ListDrives())}
        populate(store)
        files, defects = shard_files(store.disks), damage_leaves(store.disks)
        store.start_cold()
        # The new keys lie between the old ones, so some belong in each bad leaf.
        writing = pool.submit(store.bucket.put_all, [f"{key}+" for key in KEYS[::4]], 100)
        healing = pool.submit(heal, store)
        store.bucket.check_all()
        while not (writing.done() and healing.done()):
            store.bucket.check_listing()
        writing.result()
        healing.result()
        store.bucket.check_all()
        assert all(defect.hits for defect in defects)
        assert {one.drive for one in store.admin(ListDrives())} == drives
        assert shard_files(store.disks) == files
        assert "DriveTakenOut" not in store.log()
        assert "malformed" not in store.log()
        assert_indexes_are_whole(store)


def test_a_store_of_one_drive_without_a_journal_serves_all_that_the_leaf_did_not_hold(tmp_path):
    with running_store(tmp_path, Shape(drives=1)) as store:
        populate(store)
        (disk,) = store.disks
        leaf, failed = leaf_with_keys(disk.path, "data/", 0.5), []
        assert not (disk.path / JOURNAL_FILE).exists()  # the objects were loaded without it
        disk.make_unreadable(INDEX_FILE, leaf.offset)
        store.start_cold()
        for key in KEYS:
            try:
                store.bucket.check(key)  # a lost key must not be reported as absent
            except RequestFailedError:
                failed.append(key)
        assert failed
        assert [key for key in failed if key.encode() not in leaf.content] == []
        store.bucket.put("new", MIB)
        store.bucket.check("new")


@pytest.mark.parametrize("shape", [Shape(), Shape("btrfs", workers=2)], ids=str)
def test_the_scrub_finds_bad_sectors_below_cached_pages(tmp_path, shape):
    with running_store(tmp_path, shape) as store:
        populate(store)
        first, second, *_ = store.disks
        leaf, shard = leaf_with_keys(first.path, "data/", 0.5), next(second.path.glob("shards/*/*"))
        store.start()
        store.bucket.check_listing()
        shard.read_bytes()
        defects = (
            first.make_unreadable(INDEX_FILE, leaf.offset),
            second.make_unreadable(shard, 8 * KIB),
        )
        assert store.scrub() >= 2
        assert all(defect.hits for defect in defects)
        store.wait_healthy()
        assert_indexes_are_whole(store)
        assert shard.read_bytes()

"""Indexes on SSDs: their moves under load, and SSDs that die, fill up or are copied."""

import itertools
import shutil
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from cluster.admin.api.drives import ListDrives
from cluster.admin.api.indexes import MoveIndexes
from cluster.admin.api.status import GetClusterStatus
from cluster.state.directory import StateDirectory
from tests.support.disks.bucket import BUCKET, hashed_keys
from tests.support.disks.disk import KIB, MIB
from tests.support.disks.model import DefectKind
from tests.support.disks.store import Shape, running_store
from tests.support.e2e.client import client_of
from tests.support.e2e.commands import json_output
from tests.support.waiting import block_until

SIZES = 100, 30 * KIB, 600 * KIB  # inline, with shards in the index, and with files
IMPATIENT = {"STORECTL_HEALING_REBUILD_DRIVE_MINUTES": "0.5"}
SHAPES = [Shape(ssds=3, workers=2), Shape(nodes=3, ssds=3)]


def fill(store):
    for size in SIZES:
        store.bucket.put_all(hashed_keys(8, str(size)), size)
    store.wait_healthy()


def identify_files(store):
    paths = (path for disk in store.disks for path in disk.path.glob("shards/*/*"))
    return {path: (path.stat().st_ino, path.stat().st_mtime_ns) for path in paths}


def count_external(store):
    return sum(one.index is not None for one in store.admin(ListDrives()))


@pytest.mark.parametrize("shape", SHAPES, ids=str)
def test_no_request_fails_while_the_indexes_move(tmp_path, shape):
    with running_store(tmp_path, shape) as store, ThreadPoolExecutor() as pool:
        done = threading.Event()

        def work(size):
            for number in itertools.takewhile(lambda _: not done.wait(0.1), itertools.count()):
                store.bucket.put(f"{size}/{number}", size)
                store.bucket.check(f"{size}/{number // 2}")

        clients = pool.map(work, SIZES)
        try:
            store.move_indexes("--back")
            assert not any(path for ssd in store.ssds for path in ssd.path.iterdir())
            store.move_indexes()
        finally:
            done.set()
        list(clients)
        store.wait_healthy()
        assert count_external(store) == 6
        block_until(lambda: store.admin(GetClusterStatus()).tolerates.disks == 1)
        store.bucket.check_all()
        assert store.scrub() == 0


@pytest.mark.parametrize("restarts", [False, True], ids=["running", "restarted"])
@pytest.mark.parametrize("shape", SHAPES, ids=str)
def test_the_drives_of_a_dead_ssd_are_refilled_and_keep_their_files(tmp_path, shape, restarts):
    with running_store(tmp_path, shape, settings=IMPATIENT) as store:
        fill(store)
        files, drives = identify_files(store), {one.drive for one in store.admin(ListDrives())}
        if restarts:
            store.stop()
            store.ssds[0].format()
            store.start()
        else:
            store.ssds[0].control.is_off = True
        store.bucket.put("later", 100)
        store.bucket.check_all()
        block_until(
            lambda: len(drives - {one.drive for one in store.admin(ListDrives())}) == 2, 120
        )
        store.wait_healthy()
        store.bucket.check_all()
        assert identify_files(store) == files
        assert count_external(store) == 4
        assert not any(one.disk_errors.last for one in store.admin(ListDrives()))


def test_a_move_waits_for_a_running_upload(tmp_path):
    with running_store(tmp_path, Shape(ssds=3)) as store, client_of(store.nodes[0]) as client:
        body = bytes(13 * MIB)
        upload = client.begin("PUT", f"/{BUCKET}/slow", body, 12 * MIB)
        block_until(lambda: identify_files(store))
        assert "uploads" in store.admin(MoveIndexes(back=True)).activity
        upload.send(body[12 * MIB :])
        assert upload.getresponse().status == 200
        block_until(lambda: "copying" in store.admin(MoveIndexes(back=True)).activity)


def test_nine_drives_serve_all_objects_without_one_of_three_ssds(tmp_path):
    with running_store(
        tmp_path, Shape(drives=9, ssds=3), settings={"STORECTL_NODE_ERASURE": "4+2"}
    ) as store:
        fill(store)
        store.ssds[1].control.is_off = True
        store.bucket.put_all(hashed_keys(20), 100)
        store.bucket.check_all()


def test_one_ssd_for_all_needs_force_and_can_be_left_when_it_is_full(tmp_path):
    with running_store(tmp_path, Shape(ssds=3)) as store:
        fill(store)
        node, ssd = store.nodes[0], store.ssds[0]
        assert "--force" in node.storectl("drive", "move-index", f"--to={ssd.path}", "--yes").stderr
        store.move_indexes(f"--to={ssd.path}", "--force")
        (ssd.path / "drive").mkdir()
        assert "fail together" in node.storectl("drive", "add", f"{ssd.path}/drive", "--yes").stderr
        findings = node.storectl("doctor", "--json").stdout
        assert "does not survive the loss of one disk with indexes" in findings
        assert f"TB a year to {ssd.path}" in findings
        ssd.fill()
        block_until(
            lambda: all(f"{ssd.path}, which" in one.reason for one in store.admin(ListDrives()))
        )
        store.bucket.delete(next(iter(store.bucket.expected)))
        store.move_indexes("--back")
        fill(store)
        store.bucket.check_all()


def test_copies_are_forked_and_salvaged_with_copies_of_their_indexes(tmp_path):
    with running_store(tmp_path, Shape(ssds=3)) as store:
        fill(store)
        store.stop()
        node, copy = store.nodes[0], tmp_path / "copy"
        ignored = shutil.ignore_patterns(
            "ballast", "*.sock", ".*"
        )  # the hidden ones are whole disks
        shutil.copytree(node.root, copy, symlinks=True, ignore=ignored)
        drives, indexes = (
            f"--drives={copy}/drive{{1...6}}",
            f"--index-directories={copy}/ssd{{1...3}}",
        )
        fork = (
            "cluster",
            "fork",
            drives,
            f"--confirm={StateDirectory(node.state).read_record().cluster.hex()}",
        )
        state = [f"--state={copy}/state"]
        assert "--index-directories" in node.storectl(*fork, target=state).stderr
        store.start()
        json_output(node, "salvage", drives, indexes, f"--to={tmp_path}/salvaged")
        forked = node.storectl(*fork, indexes, target=state)
        assert forked.returncode == 0, forked.stderr
        assert (copy / "drive1/meta.db").resolve().is_relative_to(copy)


def test_indexes_that_share_too_few_ssds_are_spread_again(tmp_path):
    with running_store(tmp_path, Shape(ssds=3)) as store:
        store.move_indexes(f"--to={store.ssds[0].path}", "--force")
        store.move_indexes()
        assert [len(list(ssd.path.iterdir())) for ssd in store.ssds] == [2, 2, 2]
        assert store.admin(GetClusterStatus()).tolerates.disks == 1


@pytest.mark.parametrize("fault", ["stale", "unwritable"])
def test_the_drives_of_a_bad_ssd_get_new_indexes(tmp_path, fault):
    with running_store(tmp_path, Shape(ssds=3), settings=IMPATIENT) as store:
        ssd, drives = store.ssds[0], {one.drive for one in store.admin(ListDrives())}
        store.stop()
        old = ssd.snapshot()
        store.start()
        fill(store)
        files = identify_files(store)
        if fault == "stale":
            store.stop()
            ssd.restore(old)
            store.start()
        else:  # as when it has worn out
            ssd.add_defect(DefectKind.UNWRITABLE, 0, ssd.size_bytes)
        store.bucket.put("later", 100)
        store.bucket.check_all()
        block_until(
            lambda: len(drives - {one.drive for one in store.admin(ListDrives())}) == 2, 120
        )
        store.wait_healthy()
        store.bucket.check_all()
        assert identify_files(store) == files


def test_a_store_waits_for_ssds_that_are_mounted_late(tmp_path):
    with running_store(tmp_path, Shape(ssds=3), settings=IMPATIENT) as store:
        fill(store)
        store.stop()
        with store.ssds[0].unmounted(), store.ssds[1].unmounted(), store.ssds[2].unmounted():
            store.nodes[0].start(wait=False)
            store.nodes[0].wait_logged("Mount its disk")
            time.sleep(20)  # longer than a drive waits for an index that others could refill
            assert not any(path for ssd in store.ssds for path in ssd.path.iterdir())
        store.start()
        store.wait_healthy()
        store.bucket.check_all()
        assert count_external(store) == 6


def test_a_full_ssd_can_be_left_after_a_crash(tmp_path):
    with running_store(tmp_path, Shape(ssds=3)) as store:
        fill(store)
        store.kill()
        store.ssds[0].fill()
        store.start()
        store.move_indexes("--back")
        fill(store)
        store.bucket.check_all()

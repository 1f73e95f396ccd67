"""A drive has one owner, also where its lock does not reach. tests/interop/test_fuse_volumes.py uses real mounts."""

import json
import os
import shutil
import subprocess
import sys
from contextlib import contextmanager

import attrs
import pytest

from cluster.base.errors import ConfigError
from cluster.drives.drive import DriveState
from cluster.engine.index.sqlite import INDEX_FILE
from cluster.engine.local.directory_lock import DriveLock
from cluster.engine.local.ownership import LOCK_FILE, refuse_other_owner
from cluster.register.messages import Accepted, Failed, Value
from tests.support.drives.benches import LocalBench, accept, at, expect, live, query
from tests.support.waiting import until

OWNER = """
import pathlib, sys
from cluster.engine.local.directory_lock import DriveLock
DriveLock(pathlib.Path(sys.argv[1])).claim()
print(flush=True)
sys.stdin.read()
"""


@pytest.fixture
def bench(tmp_path):
    return LocalBench(tmp_path)


@contextmanager
def living_owner(root):
    command = [sys.executable, "-c", OWNER, root]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        assert process.stdout.readline()
        yield


def claim_from_elsewhere(root):
    """Writes the lock file as a node on another machine does."""
    owner = {"token": "other", "namespace": "elsewhere", "pid": 1, "fd": 3, "is_local": False}
    with (root / LOCK_FILE).open("r+") as file:
        file.write(json.dumps(owner).ljust(256))


def test_a_living_owner_is_recognized_without_the_lock_but_not_in_a_copy(tmp_path):
    original = tmp_path / "original"
    original.mkdir()
    with living_owner(original):
        with pytest.raises(ConfigError, match="in use"):
            refuse_other_owner(original)
        refuse_other_owner(shutil.copytree(original, tmp_path / "copy"))
    refuse_other_owner(original)


@pytest.mark.parametrize("content", [b"", bytes(256), b"\xff" * 256, b'{"token": 1}'])
def test_a_damaged_lock_file_is_no_claim(tmp_path, content):
    (tmp_path / LOCK_FILE).write_bytes(content)
    lock = DriveLock(tmp_path)
    ownership = lock.claim()
    assert not ownership.may_have_rival
    (tmp_path / LOCK_FILE).write_bytes(content)
    ownership.check()
    lock.release()


async def test_a_displaced_owner_writes_nothing_and_does_not_take_the_drive_back(bench):
    ballot = at(bench, 1)
    async with bench.open() as drive:
        claim_from_elsewhere(bench.root)
        before = {path: path.read_bytes() for path in bench.root.glob(f"{INDEX_FILE}*")}
        await expect(drive, accept(ballot, live(ballot)), Failed)
        assert "taken over" in drive.reason
    assert {path: path.read_bytes() for path in bench.root.glob(f"{INDEX_FILE}*")} == before
    with pytest.raises(ConfigError, match="taken over"):
        async with bench.open():
            pass


async def test_a_commit_during_which_the_drive_is_taken_over_is_not_acknowledged(bench):
    ballot = at(bench, 1)
    async with bench.open() as drive:
        drive.directory.writer.apply = lambda _: claim_from_elsewhere(bench.root)
        await expect(drive, accept(ballot, live(ballot)), Failed)


async def test_an_idle_owner_notices_that_it_is_displaced(bench):
    bench.settings = attrs.evolve(bench.settings, guard_seconds=0.02)
    async with bench.open() as drive:
        claim_from_elsewhere(bench.root)
        await until(lambda: drive.state in {DriveState.WRONG, DriveState.MISSING})
        assert "taken over" in drive.reason


async def test_a_paused_owner_finishes_its_commit_in_a_log_that_is_no_longer_used(bench):
    ballot = at(bench, 1)
    log = bench.root / f"{INDEX_FILE}-wal"
    async with bench.open() as drive:
        await expect(drive, accept(ballot, live(ballot)), Accepted)
        drive.health.take_out(DriveState.MISSING, "it closes without a checkpoint")
    claim_from_elsewhere(bench.root)
    with log.open("r+b") as paused:
        assert paused.read(1)
        async with bench.open() as drive:
            assert os.fstat(paused.fileno()).st_nlink == 0
            assert (await expect(drive, query(), Value)).register.ballot == ballot

"""The model disks have the faults that are injected, and leave nothing behind."""

import os
import random
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.disks.disk import GIB, MIB, SECTOR_BYTES, mounted_disk
from tests.support.disks.model import DefectKind
from tests.support.waiting import block_until

CONTENT = random.Random(0).randbytes(MIB)
OFFSET = 100 * SECTOR_BYTES


@pytest.fixture
def disk(request, tmp_path):
    with mounted_disk(tmp_path / "disk", getattr(request, "param", "xfs"), GIB) as disk:
        (disk.path / "file").write_bytes(CONTENT)
        yield disk


def rewrite_sector(disk):
    with (disk.path / "file").open("r+b", 0) as file:
        os.pwrite(file.fileno(), CONTENT[OFFSET : OFFSET + SECTOR_BYTES], OFFSET)
        os.fsync(file)


@pytest.mark.parametrize("disk", ["xfs", "ext4", "btrfs"], indirect=True)
def test_a_sector_is_unreadable_below_the_cache_until_it_is_written(disk):
    defect = disk.make_unreadable("file", OFFSET)
    assert (disk.path / "file").read_bytes() == CONTENT
    disk.remount()
    with pytest.raises(OSError, match="Input/output error"):
        (disk.path / "file").read_bytes()
    assert defect.hits
    disk.remount()
    rewrite_sector(disk)
    disk.remount()
    assert (disk.path / "file").read_bytes() == CONTENT


def test_an_unwritable_sector_fails_the_sync(disk):
    defect = disk.make_unwritable("file", OFFSET)
    with pytest.raises(OSError, match="Input/output error"):
        rewrite_sector(disk)
    assert defect.hits


def test_a_pattern_selects_the_writes_that_find_no_space(disk):
    disk.sync()
    disk.add_defect(DefectKind.UNPROVISIONED, 0, GIB, CONTENT[:16])
    rewrite_sector(disk)
    disk.add_defect(DefectKind.UNPROVISIONED, 0, GIB, CONTENT[OFFSET : OFFSET + 16])
    with pytest.raises(OSError, match="No space left"):
        rewrite_sector(disk)


def test_corruption_is_silent_and_a_snapshot_undoes_it(disk):
    snapshot = disk.snapshot()
    disk.corrupt("file", 0, bytes(SECTOR_BYTES))
    assert (disk.path / "file").read_bytes() == bytes(SECTOR_BYTES) + CONTENT[SECTOR_BYTES:]
    disk.restore(snapshot)
    assert (disk.path / "file").read_bytes() == CONTENT


def test_a_random_read_takes_about_eight_milliseconds(disk):
    disk.remount()
    disk.control.slowness, before = 1, disk.counters()
    with disk.device.open("rb", 0) as device:
        for offset in random.Random(0).sample(range(0, GIB, MIB), 100):
            os.pread(device.fileno(), SECTOR_BYTES, offset)
    spent = disk.counters() - before
    assert spent.busy_seconds / spent.reads == pytest.approx(0.0084, rel=0.15)


KILLED_RUN = """
import os, pathlib, subprocess, sys
from tests.support.disks.disk import mounted_disk
with mounted_disk(pathlib.Path(sys.argv[1])) as disk:
    subprocess.Popen(["sleep", "1000"], cwd=disk.path)
    print(disk.device.name, pathlib.Path("/sys/block", disk.device.name, "diskseq").read_text(), flush=True)
    os.kill(os.getpid(), 9)
"""


def test_a_run_that_is_killed_leaves_no_process_and_no_device(tmp_path):
    # All its processes have inherited the pipe, so this returns only when they have ended.
    command = [sys.executable, "-c", KILLED_RUN, tmp_path]
    run = subprocess.run(command, stdout=subprocess.PIPE, text=True, timeout=120, check=False)
    device, attachment = run.stdout.split()
    block_until(lambda: Path("/sys/block", device, "diskseq").read_text().strip() != attachment)

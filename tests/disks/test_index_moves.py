"""The power fails at each step of the move of an index."""

import itertools
import os
import time
from contextlib import ExitStack, suppress

import pytest

from cluster.engine.index.rows import Batch
from tests.support.disks.disk import GIB, KIB, mounted_disk
from tests.support.drives.index_moves import Interrupted, move, opened
from tests.support.waiting import block_until


@pytest.mark.parametrize(
    ("file_system", "victims"),
    [("xfs", "drive+ssd"), ("ext4", "drive+ssd"), ("xfs", "ssd"), ("ext4", "drive")],
)
@pytest.mark.parametrize("way", ["out", "across", "back"])
def test_one_complete_index_remains(tmp_path, way, file_system, victims):
    with ExitStack() as stack:
        disks = {
            name: stack.enter_context(mounted_disk(tmp_path / name, file_system, GIB))
            for name in ("drive", "ssd")
        }
        root, ssd, bodies = disks["drive"].path, disks["ssd"].path, {}
        failing = [disks[name] for name in victims.split("+")]

        def cut_in(seconds):
            for disk in failing:
                disk.control.cut_at = time.monotonic() + seconds

        def cut():
            cut_in(0)
            block_until(lambda: all(disk.control.is_off for disk in failing))

        for step in itertools.count(1):
            cut_in(3600)  # from now on, the disks keep track of unflushed writes
            move(root, ssd, outward=way != "out")
            bodies[step] = os.urandom(20 * KIB)
            with opened(root, ssd) as directory:
                directory.apply(Batch(bodies={step: bodies[step]}))
            with suppress(OSError):
                move(root, ssd, outward=way != "back", files=(files := Interrupted(step, cut)))
            cut()  # in the last round, that is after the move
            for disk in failing:
                disk.remount()
            with opened(root, ssd) as directory:
                assert {number: directory.writer.body(number) for number in bodies} == bodies
                assert set(ssd.glob("*-*")) <= {directory.index_root}
            if files.steps > 0:
                break
        assert step > 6
        assert (directory.index_root == root) == (way == "back")

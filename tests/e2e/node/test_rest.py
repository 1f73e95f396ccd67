"""An idle node hardly wakes up, writes nothing, and still looks after its drives."""

import time
from pathlib import Path

import pytest

from tests.support.e2e.client import client_of
from tests.support.e2e.node import running_node
from tests.support.waiting import block_until

pytestmark = [pytest.mark.e2e, pytest.mark.long]

WINDOW_SECONDS = 30
SAMPLE_SECONDS = 0.2
# A busy machine shows about 20: three beats, and a few tasks with their own timers. Two polls a second would show 60.
MOST_WAKEUPS = 25


def count_runs(node):
    """Returns how often the threads of a node have been given a core."""
    files = Path(f"/proc/{node.process.pid}/task").glob("*/schedstat")
    runs = 0
    for file in files:
        try:
            runs += int(file.read_text().split()[2])
        except FileNotFoundError, ProcessLookupError:  # the thread has ended
            continue
    return runs


def list_changes(node):
    return {path: path.stat().st_mtime_ns for path in node.root.glob("drive*/*")}


def watch_window(node):
    """Returns the number of samples in which the node has run, and whether it has written to a drive."""
    changes = list_changes(node)
    wakeups = 0
    for _ in range(round(WINDOW_SECONDS / SAMPLE_SECONDS)):
        runs = count_runs(node)
        time.sleep(SAMPLE_SECONDS)
        wakeups += count_runs(node) != runs
    return wakeups, list_changes(node) != changes


def test_an_idle_node_sleeps_and_still_notices_a_drive_that_leaves_and_returns(tmp_path):
    windows = []

    def is_at_rest():
        windows.append(watch_window(node))
        wakeups, has_written = windows[-1]
        return wakeups <= MOST_WAKEUPS and not has_written

    with running_node(tmp_path, drives=4) as node:
        with client_of(node) as client:
            assert client.ask("PUT", "/some")[0] == 200
            for body in (b"garbage", b"current"):
                assert client.ask("PUT", "/some/key", body * 100_000)[0] == 200
        block_until(is_at_rest, 180, describe=lambda: f"wake-ups and writes: {windows}")

        node.drive(1).rename(tmp_path / "away")
        block_until(lambda: "DriveTakenOut" in node.log.read_text(), 30)
        (tmp_path / "away").rename(node.drive(1))
        block_until(lambda: "DriveReturned" in node.log.read_text(), 30)

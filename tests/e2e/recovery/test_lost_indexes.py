"""Drives that have lost their whole index serve their shard files, and keep them when they get a new one."""

import random

import pytest

from tests.e2e.recovery.failing_disks import states
from tests.support.drives.bad_sectors import lose_index
from tests.support.e2e.client import client_of
from tests.support.e2e.commands import json_output
from tests.support.e2e.node import running_node
from tests.support.waiting import block_until

pytestmark = [pytest.mark.e2e, pytest.mark.long]
BODIES = {f"/kept/{number}": random.Random(number).randbytes(600_000) for number in range(20)}


def identify_files(node):
    paths = (path for number in range(1, 7) for path in node.drive(number).glob("shards/*/*"))
    return {path: (path.stat().st_ino, path.stat().st_mtime_ns) for path in paths}


def check(node):
    with client_of(node) as client:
        for path, body in BODIES.items():
            assert client.ask("GET", path)[::2] == (200, body)


@pytest.mark.parametrize("lost", [(1, 2), (1, 2, 3)], ids=["with a quorum", "without"])
def test_large_objects_stay_readable_and_no_file_is_rewritten(tmp_path, lost):
    with running_node(tmp_path, drives=6, arguments=("--workers", "2")) as node:
        with client_of(node) as client:
            client.ask("PUT", "/kept")
            for path, body in BODIES.items():
                assert client.ask("PUT", path, body)[0] == 200
        node.wait_caught_up()
        node.stop()
        files = identify_files(node)
        for number in lost:
            lose_index(node.drive(number))
        node.start()
        if len(lost) == 3:
            block_until(lambda: "3 of 6" in node.storectl("cluster", "status").stdout)
            json_output(node, "cluster", "serve-reads")
            check(node)
            recovery = node.storectl("cluster", "recover", "--old-members-stopped")
            assert "Every object that the survivors know of can be decoded" in recovery.stdout
            for number in lost:
                check(node)
                json_output(node, "drive", "replace", str(node.drive(number)), "--yes", "--no-wait")

        def is_whole():
            check(node)
            return states(node) == ["active"] * 6

        block_until(is_whole)
        node.wait_caught_up()
        assert identify_files(node) == files

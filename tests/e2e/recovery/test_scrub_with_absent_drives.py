"""A scrub claims no loss while a drive that may have the data is absent."""

import os

import pytest

from cli import exits
from tests.support.e2e.node import running_node
from tests.support.tier.processes import ask

pytestmark = [pytest.mark.e2e, pytest.mark.slow]


def test_an_object_that_lacks_absent_drives_is_only_unreadable(tmp_path):
    with running_node(tmp_path, drives=6) as node:
        ask(node, "PUT", "/data")
        ask(node, "PUT", "/data/key", os.urandom(2_000_000))
        node.stop()
        for number in 1, 2:
            node.drive(number).rename(tmp_path / f"away{number}")
        shard = max(node.drive(3).glob("shards/*/*"), key=lambda path: path.stat().st_size)
        damaged = bytearray(shard.read_bytes())
        damaged[300] ^= 1
        shard.write_bytes(damaged)
        node.start()
        done = node.storectl("scrub", "start", "--wait")
        output = " ".join(done.stdout.split())
        assert "DATA IS LOST" not in output
        assert "unreadable now: 1 object" in output
        assert "bring those drives back" in output
        assert done.returncode == exits.UNAVAILABLE

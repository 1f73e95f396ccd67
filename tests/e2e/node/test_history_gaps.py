"""The history says when a crash may have cost it records, and only then."""

import json

import pytest

from tests.support.e2e.node import running_node
from tests.support.waiting import block_until

pytestmark = pytest.mark.e2e


def list_gaps(node):
    done = node.storectl("trace", "--history", "--bucket=any", "--json")
    records = map(json.loads, done.stdout.splitlines())
    return [record["records"] for record in records if record["kind"] == "lost"]


def test_only_a_crash_leaves_a_gap(tmp_path):
    with running_node(tmp_path, drives=1) as node:
        assert node.stop() == 0
        node.start()
        assert list_gaps(node) == []
        node.kill()
        node.start()
        block_until(lambda: list_gaps(node) == [None])
        assert "a process crashed before this time" in node.storectl("trace", "--history").stdout

"""A drive that cannot be inspected is no reason to suggest a new store."""

import pytest

from tests.support.e2e.node import running_node

pytestmark = pytest.mark.e2e


def test_the_refusal_asks_for_a_repair(tmp_path):
    with running_node(tmp_path, drives=1) as node:
        node.stop()
        node.drive(1).rename(tmp_path / "away")
        node.drive(1).symlink_to(node.drive(1))
        refusal = node.storectl("node", "start", "--drives", str(node.drive(1))).stderr
        assert "make them readable" in refusal
        assert "--bootstrap" not in refusal

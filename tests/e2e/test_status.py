"""The status of the cluster promises no more than the drives know."""

import json

import pytest

from tests.e2e.client import Client
from tests.e2e.node import running_node

pytestmark = pytest.mark.e2e


def test_damage_that_no_read_has_met_is_not_promised_away(tmp_path):
    with running_node(tmp_path, drives=6) as node:
        client = Client(node.endpoint, node.access_key, node.secret_key)
        assert client.ask("PUT", "/bucket")[0] == 200
        assert client.ask("PUT", "/bucket/key", bytes(1 << 20))[0] == 200
        node.wait_for_shards("/bucket/key")
        for number in (1, 2, 3):
            for shard in node.drive(number).glob("shards/**/*"):
                if shard.is_file():
                    shard.unlink()
        told = node.storectl("cluster", "status").stdout
        assert "reads: yes; as far as known, also after the loss of 2 more drives\n" in told
        assert "writes: yes, also after the loss of 2 more drives\n" in told
        assert "heal debt: 0 shards are known to be missing or damaged\n" in told
        assert client.ask("GET", "/bucket/key")[0] != 200
        status = json.loads(node.storectl("cluster", "status", "--json").stdout)
        assert status["tolerates"]["read_drives"] is None
        told = node.storectl("cluster", "status").stdout
        assert "reads: yes; after another loss: unknown" in told
        client.close()

"""The cluster status claims only what the drives can confirm."""

import json

import pytest

from cli import exits
from tests.support.e2e.client import Client, ask
from tests.support.e2e.node import lose_directory, running_node
from tests.support.waiting import block_until

pytestmark = pytest.mark.e2e


def test_the_status_does_not_rule_out_undetected_damage(tmp_path):
    with running_node(tmp_path, drives=6) as node:
        client = Client(node.endpoint, node.access_key, node.secret_key)
        assert client.ask("PUT", "/bucket")[0] == 200
        assert client.ask("PUT", "/bucket/key", bytes(1 << 20))[0] == 200
        node.wait_for_shards("/bucket/key")
        for number in (1, 2, 3):
            for shard in node.drive(number).glob("shards/**/*"):
                if shard.is_file():
                    shard.unlink()
        reported = node.storectl("cluster", "status").stdout
        assert "drives up: 6 of 6\n" in reported
        assert not {"set", "set/pos"} & set(reported.split())
        assert (
            "reads: yes; can tolerate the loss of 2 more directories, but not of a shared disk\n"
            in reported
        )
        assert (
            "writes: yes; can tolerate the loss of 2 more directories, but not of a shared disk\n"
            in reported
        )
        assert "repair queue: empty\n" in reported
        assert client.ask("GET", "/bucket/key")[0] != 200
        # The drives commit their repair entries after the GET has returned.
        block_until(lambda: node.status()["tolerates"]["read_drives"] is None)
        reported = node.storectl("cluster", "status")
        assert "reads: NOT ALL; too few shards can be reached for 1 object " in reported.stdout
        assert reported.returncode == exits.FAILED
        node.wait_logged('reason="the object is unreadable: 3 of 4 needed shards can be read')
        client.close()


def test_drives_that_are_out_keep_their_positions_and_a_lost_quorum_is_exit_status_6(tmp_path):
    with running_node(tmp_path, drives=6) as node:
        client = Client(node.endpoint, node.access_key, node.secret_key)
        assert client.ask("PUT", "/bucket")[0] == 200
        assert node.storectl("cluster", "status").returncode == exits.OK
        for number in (3, 5, 6):
            lose_directory(node.drive(number))
        reported = node.storectl("cluster", "status", "--json")
        status = json.loads(reported.stdout)
        assert reported.returncode == exits.UNAVAILABLE
        out = [row["position"] for row in status["drives"] if row["state"] != "active"]
        assert out == [2, 4, 5]
        assert any("storectl drive replace" in warning for warning in status["warnings"])
        assert client.ask("PUT", "/bucket/key", b"data")[0] == 503
        node.wait_logged(f"(drive {status['drives'][2]['drive'][:8]} is missing; ")
        client.close()


@pytest.mark.long
def test_half_of_a_mirror_promises_no_reads_and_takes_no_large_objects_until_it_is_whole(tmp_path):
    with running_node(tmp_path, drives=2) as node:
        assert ask(node, "PUT", "/bucket")[0] == 200
        lose_directory(node.drive(2))
        assert "reads: NOT GUARANTEED; " in node.storectl("cluster", "status").stdout
        status, text = ask(node, "GET", "/-/cluster/read")
        assert (status, b"some reads can fail" in text) == (200, True)

        recovery = node.storectl("cluster", "recover", "--old-members-stopped")
        assert "uploads of more than 4 KiB get 503" in " ".join(recovery.stdout.split())
        assert "reads: yes; " in node.storectl("cluster", "status").stdout
        assert ask(node, "PUT", "/bucket/key", bytes(40_000))[0] == 503
        checks = ("/-/ready", "/-/cluster", "/-/cluster/read")
        assert [ask(node, "GET", path)[0] for path in checks] == [503, 503, 200]

        node.drive(2).mkdir()
        assert node.storectl("drive", "replace", "--yes").returncode == exits.OK
        assert ask(node, "GET", "/-/ready")[0] == 200
        assert ask(node, "PUT", "/bucket/key", bytes(40_000))[0] == 200
        assert not any("4 KiB" in warning for warning in node.status()["warnings"])

"""Without an operator or a spare, the store rebuilds long-absent drives in its free space."""

import contextlib
import time

import pytest

from cli.chaos.faults import kill_drive, return_drive
from tests.support.e2e.client import Client
from tests.support.e2e.cluster import running_cluster
from tests.support.e2e.commands import json_output
from tests.support.e2e.drive_loss import CRAWL, check_without
from tests.support.e2e.filling import body_of
from tests.support.e2e.ledger import filled_ledger
from tests.support.e2e.moves import (
    count_moves,
    mounted,
    shares_of,
    wait_moving,
    wait_settled,
    wait_until,
)
from tests.support.e2e.node import lose_directory, running_node
from tests.support.tier.processes import run

pytestmark = [pytest.mark.e2e, pytest.mark.slow, pytest.mark.long]
DRIVE_SECONDS, NODE_SECONDS = 6, 12


@pytest.fixture(autouse=True)
def impatience(monkeypatch):
    monkeypatch.setenv("STORECTL_HEALING_REBUILD_DRIVE_MINUTES", str(DRIVE_SECONDS / 60))
    monkeypatch.setenv("STORECTL_HEALING_REBUILD_NODE_MINUTES", str(NODE_SECONDS / 60))


def refusal_of(node):
    return next((text for text in node.status()["warnings"] if "cannot be rebuilt" in text), "")


def test_dead_drives_are_rebuilt_until_too_few_are_left(tmp_path):
    with (
        running_node(tmp_path / "node", drives=5, arguments=("--erasure=2+1",)) as node,
        filled_ledger([node]) as ledger,
    ):
        wait_settled(node, 5)
        with ledger.working():
            for number in 1, 2:
                node.wait_caught_up()
                lose_directory(node.drive(number))
                wait_settled(node, 5 - number)
            wait_until(node, lambda: node.status()["tolerates"]["drives"] == 1)
            assert not ledger.failures
            lose_directory(node.drive(3))
            wait_until(node, lambda: refusal_of(node))
            ledger.check()
            node.drive(1).mkdir()  # the data of this one is on the other drives
            replaced = run(node, "drive", "replace", str(node.drive(1)), "--yes")
            assert "gets its share" in replaced
            wait_until(node, lambda: node.status()["tolerates"]["drives"] == 1)
            wait_settled(node, 3)
        wait_until(node, lambda: not refusal_of(node))  # it is published with the next measurement
        ledger.check_events()
        lose_directory(node.drive(4))
        ledger.check()


@pytest.mark.parametrize("is_over", [False, True], ids=["meanwhile", "afterwards"])
def test_a_drive_that_returns_is_used_again(tmp_path, is_over):
    with (
        running_node(tmp_path / "node", drives=7, arguments=("--erasure=4+2",)) as node,
        filled_ledger([node]) as ledger,
    ):
        wait_settled(node, 7)
        node.wait_caught_up()
        run(node, "heal", "speed", "max" if is_over else CRAWL)
        with ledger.working():
            kill_drive(node.drive(1))
            wait_settled(node, 6) if is_over else wait_moving(node)
            ledger.wait_for_progress(30)  # what is deleted now must not come back with the drive
            return_drive(node.drive(1))
            run(node, "heal", "speed", "max")
            wait_settled(node, 7)
        assert min(shares_of(node).values()) > 0.8
        assert not ledger.failures
        ledger.check_events()
        check_without(ledger, node, 2, 3)


def test_an_absent_node_is_rebuilt_unless_it_has_announced_maintenance(tmp_path):
    with (
        running_cluster(tmp_path, nodes=4, drives=1, erasure="2+1") as cluster,
        filled_ledger(cluster.nodes[1:]) as ledger,
    ):
        first, second, third, _ = cluster.nodes
        wait_settled(second, 4)
        shares = shares_of(second)
        with ledger.working():
            json_output(first, "node", "maintenance", "on", "--wait")
            assert first.stop() == 0
            time.sleep(2 * NODE_SECONDS)
            assert (shares_of(second), count_moves(second)) == (shares, 0)
            assert not ledger.failures

            first.start()
            cluster.wait_connected()
            json_output(first, "node", "ok-to-stop", "--wait")
            first.kill()
            wait_settled(second, 3)
        wait_until(second, lambda: second.status()["tolerates"]["nodes"] == 1)
        ledger.check_events()
        ledger.nodes.remove(third)
        third.kill()
        ledger.check()


@pytest.mark.mounts
def test_no_rebuild_starts_that_would_fill_the_store(tmp_path):
    with contextlib.ExitStack() as stack:
        for number in range(1, 5):
            stack.enter_context(mounted(tmp_path / f"drive{number}", 60))
        node = stack.enter_context(running_node(tmp_path, drives=4, arguments=("--erasure=2+1",)))
        client = Client(node.endpoint, node.access_key, node.secret_key)
        stack.enter_context(contextlib.closing(client))
        wait_settled(node, 4)
        assert client.ask("PUT", "/full")[0] == 200
        for number in range(400):  # 114 MiB, and three drives hold 120
            assert client.ask("PUT", f"/full/{number}", body_of(str(number), 300_000))[0] == 200
        refused = node.storectl("drive", "retire", str(node.drive(1)), "--yes")
        assert "cannot be retired" in refused.stderr

        shares, (dead,) = shares_of(node), json_output(node, "drive", "list")[:1]
        run(node, "chaos", "drive", "errors", dead["drive"], "--i-may-lose-data")
        wait_until(node, lambda: client.ask("PUT", "/full/small", b"x") and refusal_of(node))
        assert "space" in refusal_of(node)
        assert (shares_of(node), count_moves(node)) == (shares, 0)

        stack.enter_context(mounted(tmp_path / "new", 60))
        json_output(node, "drive", "add", str(tmp_path / "new"), "--yes")
        wait_until(node, lambda: not shares_of(node)[dead["drive"]])
        wait_settled(node, 4)
        client.close()
        for number in range(400):
            assert client.ask("GET", f"/full/{number}")[2] == body_of(str(number), 300_000)

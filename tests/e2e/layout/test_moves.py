"""A move of data can be paused, throttled and reversed, and a store can be rescued in the middle of one."""

import contextlib
import time

import pytest

from tests.support.e2e.cluster import running_cluster
from tests.support.e2e.commands import id_of, json_output
from tests.support.e2e.drive_loss import CRAWL, check_without
from tests.support.e2e.ledger import filled_ledger
from tests.support.e2e.moves import (
    begin_retirement,
    count_moves,
    finish_retirement,
    remove,
    shares_of,
    wait_moving,
    wait_settled,
    wait_until,
)
from tests.support.e2e.node import running_node
from tests.support.e2e.salvage import salvage
from tests.support.tier.processes import run

pytestmark = [pytest.mark.e2e, pytest.mark.slow, pytest.mark.long]


def add_drive(node, number):
    """Returns the id of the new drive."""
    node.drive(number).mkdir()
    result = json_output(node, "drive", "add", str(node.drive(number)), "--yes", "--force")
    return result["added"][0]["drive"]


def count_shards(directory):
    return len(list(directory.glob("shards/*/*")))


def test_a_move_is_paused_throttled_and_reversed_across_restarts(tmp_path):
    with running_node(tmp_path / "node") as node, filled_ledger([node]) as ledger:

        def restart():
            node.kill()
            node.start()

        json_output(node, "heal", "pause")
        new = add_drive(node, 7)
        wait_until(node, lambda: count_moves(node))
        restart()
        time.sleep(5)
        assert (shares_of(node)[new], count_shards(node.drive(7))) == (0, 0)

        run(node, "heal", "speed", CRAWL)
        json_output(node, "heal", "resume")
        wait_until(node, lambda: count_shards(node.drive(7)))
        restart()
        time.sleep(10)
        assert count_moves(node)
        assert count_shards(node.drive(7)) < count_shards(node.drive(1)) / 2
        ledger.check()

        with ledger.working():
            json_output(node, "drive", "retire", new, "--yes", "--no-wait")
            run(node, "heal", "speed", "max")
            wait_settled(node, 6)
            wait_until(node, lambda: len(json_output(node, "drive", "list")) == 6)

            run(node, "heal", "speed", CRAWL)  # or the retirement could end before it is cancelled
            add_drive(node, 8)
            leaving = json_output(node, "drive", "retire", str(node.drive(1)), "--yes", "--no-wait")
            wait_moving(node)
            json_output(node, "drive", "retire", leaving[0]["old"]["drive"], "--stop")
            run(node, "heal", "speed", "max")
            wait_settled(node, 7)
        assert min(shares_of(node).values()) > 0.8
        assert not ledger.failures
        ledger.check_events()
        check_without(ledger, node, 2, 3)


def test_a_store_is_salvaged_in_the_middle_of_a_move(tmp_path):
    with running_node(tmp_path / "node") as node, filled_ledger([node]) as ledger:
        node.wait_caught_up()
        run(node, "heal", "speed", CRAWL)
        with ledger.working():
            for number in 7, 8, 9:
                add_drive(node, number)
            wait_moving(node)
            ledger.wait_for_progress(20)
        assert count_moves(node)
        assert node.stop() == 0
        expected = {
            (bucket, key, version.id): version.body
            for bucket, keys in ledger.versions.items()
            for key, versions in keys.items()
            for version in versions
            if version.etag
        }
        for lost in (), (1, 2), (7, 8), (3, 9):
            drives = [node.drive(number) for number in range(1, 10) if number not in lost]
            salvaged = salvage(tmp_path, drives)
            assert not salvaged.failures, lost
            assert salvaged.bodies.keys() == expected.keys()
            assert all(body == expected[name] for name, body in salvaged.bodies.items())


def test_a_forced_recovery_works_in_the_middle_of_a_move(tmp_path):
    """One of two nodes is lost together with its successor. The first node has half of all shards, which is enough."""
    lost = 1, 2
    with contextlib.ExitStack() as stack:
        cluster = stack.enter_context(running_cluster(tmp_path, nodes=2, drives=2, erasure="2+2"))
        first, nodes = cluster.nodes[0], cluster.nodes
        ledger = stack.enter_context(filled_ledger([first]))
        first.wait_caught_up()
        json_output(first, "heal", "pause")
        cluster.join(tmp_path / "node2", 2, cluster.token())
        cluster.wait_connected()
        names = [str(id_of(nodes[number])) for number in lost]
        begin_retirement(first, nodes[1])
        run(first, "heal", "speed", CRAWL)
        json_output(first, "heal", "resume")
        with ledger.working():
            wait_moving(first)
        assert count_moves(first)

        for number in lost:
            nodes[number].kill()
        wait_until(
            first,
            lambda: (
                sum(not row["is_up"] for row in json_output(first, "node", "list")) == len(lost)
            ),
        )
        run(first, "cluster", "recover", "--old-members-stopped")
        ledger.check()

        run(first, "heal", "speed", "max")
        cluster.join(tmp_path / "node3", 2, cluster.token())
        cluster.wait_ready(3)
        with ledger.working():
            for name in names:
                finish_retirement(first, name)
                remove(first, name)
            run(first, "cluster", "resume-gc")
            wait_settled(first, 4)
        ledger.check_events()
        wait_until(first, lambda: first.status()["tolerates"]["read_nodes"] == 1)
        first.wait_caught_up()
        first.kill()
        ledger.use(nodes[-1:])
        ledger.check()

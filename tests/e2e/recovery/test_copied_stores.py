"""A copy of a whole store that was not forked leaves the original's tiers, destinations and targets alone."""

import contextlib
import shutil

import pytest

from cli import exits
from cluster.engine.local.whereabouts import WHEREABOUTS_FILE
from tests.e2e.recovery.outbound import DATA, connect_to_others
from tests.support.e2e.cluster import running_cluster
from tests.support.e2e.node import NodeProcess, running_node
from tests.support.e2e.node_copies import copy_of, fork, running
from tests.support.metrics.scraping import ADMIN_LISTENER, Scraper, becomes
from tests.support.notifications.receivers import Receiver
from tests.support.tier.processes import QUICK, ask, list_keys, run
from tests.support.waiting import block_until

pytestmark = [pytest.mark.e2e, pytest.mark.slow]


def is_suspected(node: NodeProcess) -> bool:
    return node.status()["sign_of_copy"] is not None


def copy_in_place(node: NodeProcess) -> None:
    """Gives a stopped node copies at the same paths, as a container with other volumes has them."""
    shutil.copytree(node.root.rename(f"{node.root}-original"), node.root)


@pytest.mark.long
def test_a_copy_of_a_single_node_changes_no_other_system_until_it_is_promoted(tmp_path):
    (tmp_path / "quick.toml").write_text(QUICK)
    quick = ("--config", f"{tmp_path}/quick.toml")
    with (
        running_node(tmp_path / "original", drives=2) as original,
        running_node(tmp_path / "remote", drives=1) as remote,
        Receiver() as webhook,
    ):
        connect_to_others(original, remote, webhook)
        ask(original, "PUT", "/warm/later", DATA)
        run(original, "tier", "run", "warm")
        assert original.stop() == 0
        original.arguments += quick
        copy = copy_of(original, tmp_path / "copy")
        copy.settings = {**copy.settings, **ADMIN_LISTENER, "STORECTL_ADMIN_METRICS_PUBLIC": "true"}
        with running(copy):
            copy.wait_logged("CopySuspected")
            ask(copy, "DELETE", "/warm/key")
            ask(copy, "PUT", "/sent/of-the-copy", DATA)
            assert "may be a copy" in run(copy, "tier", "run", "warm", status=exits.CONFIG)
            assert "MAY BE A COPY" in run(copy, "cluster", "status")
            assert "cluster promote" in " ".join(copy.storectl("doctor").stdout.split())

            # The original needs as long for the same work as the copy would.
            original.start()
            assert not is_suspected(original)
            ask(original, "DELETE", "/warm/later")
            ask(original, "PUT", "/sent/of-the-original", DATA)
            block_until(lambda: list_keys(remote, "replicas") and webhook.accepted)
            block_until(lambda: len(list_keys(remote, "cold")) < 2)
            assert ask(original, "GET", "/warm/key")[1] == DATA
            assert {*list_keys(remote, "replicas"), *webhook.keys()} == {"of-the-original"}
            assert original.stop() == 0

        with running(copy):
            output = run(copy, "cluster", "promote", "tiers", "--yes", status=exits.CONFIG)
            assert "give --all" in " ".join(output.split())
            metrics = Scraper(copy)
            metrics.has("node_may_be_copy", 1)
            with metrics.expecting(becomes("node_may_be_copy", 0)):
                assert "nothing" in run(copy, "cluster", "promote", "--all", "--yes")
        with running(copy):
            block_until(lambda: "of-the-copy" in set(webhook.keys()))
            block_until(lambda: "of-the-copy" in list_keys(remote, "replicas"))
            block_until(lambda: not list_keys(remote, "cold"))


@pytest.mark.long
def test_copies_at_the_same_paths_and_from_the_first_release_are_suspected(tmp_path):
    with running_node(tmp_path / "node", drives=2) as node:
        parent = node.status()["cluster"]
        assert node.stop() == 0
    old = copy_of(node, tmp_path / "old")
    for number in (1, 2):
        (old.drive(number) / WHEREABOUTS_FILE).unlink()
    for _ in range(2):
        with running(old):
            assert f"was at {node.drive(1)} before" in old.status()["sign_of_copy"]
    fork(old, parent, "--same-paths")
    with running(old):
        assert not is_suspected(old)

    copy_in_place(node)
    with running(node):
        assert "are copies" in node.status()["sign_of_copy"]
    node.settings = {**node.settings, "STORECTL_NODE_SUSPECT_COPIES": "false"}
    with running(node):
        assert not is_suspected(node)


@pytest.mark.long
def test_peers_clear_a_moved_node_and_one_promotion_clears_a_copied_cluster(tmp_path):
    with running_cluster(tmp_path) as cluster:
        first, second, third = cluster.nodes
        assert not any(map(is_suspected, cluster.nodes))
        assert first.stop() == 0
        copy_in_place(first)
        first.start()
        block_until(lambda: not is_suspected(first))
        assert first.stop() == 0
        shutil.rmtree(f"{first.root}-original")

        for node in (second, third):
            assert node.stop() == 0
        for node in cluster.nodes:
            copy_in_place(node)
            node.start(wait=False)
        cluster.wait_connected()
        cluster.join(tmp_path / "new", 2, cluster.token(), 0).wait_ready()
        cluster.wait_connected()
        for node in cluster.nodes:
            node.wait_logged("CopySuspected")
        assert all(map(is_suspected, cluster.nodes))
        with contextlib.closing(cluster.client(0)) as client:
            assert client.ask("PUT", "/served")[0] == 200

        assert third.stop() == 0
        run(second, "cluster", "promote", "--all", "--yes")
        third.start()
        block_until(lambda: not any(map(is_suspected, cluster.nodes)))
        first.wait_logged("SuspicionLifted")

"""A cluster that an earlier release has written and serves is upgraded under load, and then grows and shrinks."""

import contextlib
import subprocess

import pytest

from cli import exits
from cluster.layout.levels import SUPPORTED_LEVEL
from tests.support.checkout import ROOT
from tests.support.e2e.cluster import Place, running_cluster
from tests.support.e2e.commands import holds_shards, json_output
from tests.support.e2e.ledger import filled_ledger
from tests.support.e2e.moves import (
    begin_retirement,
    finish_retirement,
    remove,
    wait_settled,
    wait_until,
)
from tests.support.tier.processes import ask, run
from tests.support.waiting import block_until

pytestmark = [pytest.mark.e2e, pytest.mark.long]
# The commits of 1.0.0, 1.1.0, 1.2.0 and 1.3.0, by their feature levels.
RELEASES = {1: "18a588ed", 2: "4970029b", 3: "359c1dc9", 4: "352f161f"}


@pytest.fixture
def release(tmp_path_factory, level):
    """A checkout of the release with that feature level."""
    archive = subprocess.run(
        ["git", "archive", RELEASES[level]], cwd=ROOT, capture_output=True, check=False
    )
    if archive.returncode:
        pytest.skip("this checkout lacks the history of the repository")
    directory = tmp_path_factory.mktemp("release")
    subprocess.run(["tar", "-x"], cwd=directory, input=archive.stdout, check=True)
    return directory


def install(cluster, ledger, node, source=None):
    """Follows docs/how-to/upgrade.md, to install `source` or else this checkout."""
    json_output(node, "node", "maintenance", "on", "--wait")
    ledger.use([one for one in cluster.nodes if one is not node])
    assert node.stop() == exits.OK
    node.source = source
    node.start()
    cluster.wait_ready()
    ledger.use(cluster.nodes)
    ledger.wait_for_progress()


def add_a_set(cluster):
    for node in cluster.nodes:
        node.drive(2).mkdir()
        run(node, "drive", "add", str(node.drive(2)), "--yes", "--force")
    block_until(lambda: len(json_output(cluster.nodes[0], "layout", "show")["sets"]) == 2)


@pytest.mark.parametrize("level", [1])
def test_two_sets_are_upgraded_node_by_node_and_then_grow_and_shrink(tmp_path, release):
    with contextlib.ExitStack() as stack:
        cluster = stack.enter_context(
            running_cluster(
                tmp_path,
                drives=1,
                erasure="2+1",
                place_of=lambda number: Place(source=release if number < 3 else None),
            )
        )
        nodes, ledger = cluster.nodes, stack.enter_context(filled_ledger(cluster.nodes))
        first, second, third = nodes
        add_a_set(cluster)
        # The records of these buckets are all in the first set, so the second holds only bodies of other sets.
        with ledger.working():
            block_until(lambda: len(list(first.drive(2).glob("shards/*/*"))) >= 10)
        ask(first, "PUT", "/later")
        for key in range(20):
            ask(first, "PUT", f"/later/{key}", bytes([key]) * 100_000)

        with ledger.working():
            for node in nodes:
                install(cluster, ledger, node)
            assert "cluster upgrade" in run(
                first, "drive", "retire", str(first.drive(2)), "--yes", status=exits.CONFIG
            )
            run(first, "cluster", "upgrade", "--yes")
            ledger.check()

            fourth = cluster.join(tmp_path / "node3", 1, cluster.token())
            cluster.wait_connected()
            ledger.use(nodes)
            wait_settled(second, 7)
            ledger.check()

            # Three drives are left for both sets.
            (name,) = begin_retirement(second, first)
            for node in second, third:
                json_output(node, "drive", "retire", str(node.drive(2)), "--yes", "--no-wait")
            finish_retirement(second, name)
            wait_settled(second, 3)
            wait_until(second, lambda: not holds_shards(first))
            ledger.use(nodes[1:])
            remove(second, name)
            first.kill()
            ledger.wait_for_progress()
        assert not ledger.failures

        ledger.check_quota()
        ledger.check_events()
        second.wait_caught_up()
        second.kill()
        ledger.use([third, fourth])
        ledger.check()
        for key in range(20):
            assert ask(fourth, "GET", f"/later/{key}")[1] == bytes([key]) * 100_000


@pytest.mark.parametrize("level", [2, 3, 4])
def test_an_upgrade_that_is_undone_once_fails_no_request(tmp_path, release, level):
    with (
        running_cluster(tmp_path, workers=2, place_of=lambda _: Place(source=release)) as cluster,
        filled_ledger(cluster.nodes) as ledger,
    ):
        first, *others = cluster.nodes
        with ledger.working():
            for source in None, release, None:
                for node in cluster.nodes:
                    install(cluster, ledger, node, source)
                ledger.check()
            assert first.status()["feature_level"] == level
            run(first, "cluster", "upgrade", "--yes")
            assert first.status()["feature_level"] == SUPPORTED_LEVEL
            ledger.wait_for_progress()
        assert not ledger.failures

        ledger.check_quota()
        ledger.check_events()
        first.wait_caught_up()
        first.kill()
        ledger.use(others)
        ledger.check()


@pytest.mark.parametrize("level", [1, 2, 3])
def test_a_node_that_is_lost_during_the_upgrade_can_be_replaced(tmp_path, release, level):
    with (
        running_cluster(
            tmp_path,
            drives=1,
            erasure="2+1",
            place_of=lambda number: Place(source=release if number < 3 else None),
        ) as cluster,
        filled_ledger(cluster.nodes) as ledger,
    ):
        first, second, lost = cluster.nodes
        (name,) = (row["name"] for row in json_output(lost, "node", "list") if row["is_asked"])
        with ledger.working():
            for node in first, second:
                install(cluster, ledger, node)
            upgrade = "cluster", "upgrade", "--yes", "--without", name
            assert "answers" in run(first, *upgrade, status=exits.CONFIG)
            ledger.use([first, second])
            lost.kill()
            assert "--without" in run(first, *upgrade[:3], status=exits.UNAVAILABLE)
            assert f"at feature level {SUPPORTED_LEVEL}" in run(first, *upgrade)
            assert first.status()["supported_level"] == SUPPORTED_LEVEL

            lost.start(wait=False)  # it was not lost after all, but is too old now
            assert lost.wait_stopped() == exits.CONFIG
            assert f"supports only level {level}" in lost.log.read_text()

            fourth = cluster.join(tmp_path / "node3", 1, cluster.token())
            cluster.wait_ready(3)
            finish_retirement(first, name)
            remove(first, name)
        ledger.check_events()
        first.wait_caught_up()
        first.kill()
        ledger.use([second, fourth])
        ledger.check()


@pytest.mark.parametrize("level", [4])
def test_a_revocation_warns_of_a_member_that_keeps_its_cluster_secret(tmp_path, release):
    def place_of(number):
        return Place(source=release if number == 1 else None)

    with running_cluster(tmp_path, drives=1, erasure="2+1", place_of=place_of) as cluster:
        first, older, stolen = cluster.nodes
        (name,) = (row["name"] for row in json_output(stolen, "node", "list") if row["is_asked"])
        stolen.kill()
        run(first, "node", "revoke", name, "--yes", "--force")

        def is_warned():
            return any("may still admit" in warning for warning in first.status()["warnings"])

        assert is_warned()
        assert older.stop() == exits.OK
        older.source = None
        older.start()
        block_until(lambda: not is_warned())

"""Nodes of the previous release and of this version serve one cluster, and each reads what the other wrote."""

import contextlib
import os
import re

import pytest

from cli import exits
from cluster.layout.levels import FOURTH_LEVEL, SUPPORTED_LEVEL
from tests.support.e2e.cluster import Place, free_port, is_ready, running_cluster
from tests.support.e2e.commands import json_output
from tests.support.e2e.identical_nodes import SECRET, share
from tests.support.e2e.ledger import filled_ledger
from tests.support.identity.clients import allowing
from tests.support.tier.processes import ask, run
from tests.support.upgrade.frozen_stores import unpack_frozen_store
from tests.support.upgrade.release import LAST_RELEASE, RELEASE, check_out_release
from tests.support.waiting import block_until

pytestmark = [pytest.mark.e2e, pytest.mark.long]


@pytest.fixture
def release(tmp_path_factory):
    """A checkout of the previous release."""
    return check_out_release(tmp_path_factory.mktemp("release"))


@pytest.fixture(params=[RELEASE, LAST_RELEASE])
def earlier_version(request, tmp_path_factory):
    """A checkout of each version from which users upgrade."""
    return check_out_release(tmp_path_factory.mktemp("release"), request.param)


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


def test_an_upgrade_that_is_undone_once_fails_no_request(tmp_path, earlier_version):
    place = Place(source=earlier_version)
    with (
        running_cluster(tmp_path, workers=2, place_of=lambda _: place) as cluster,
        filled_ledger(cluster.nodes) as ledger,
    ):
        first, *others = cluster.nodes
        with ledger.working():
            for source in None, earlier_version, None:
                for node in cluster.nodes:
                    install(cluster, ledger, node, source)
                    ledger.check()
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


def check_snapshots_refused(node, policy):
    for command in (
        ("snapshot", "create", "former"),
        ("snapshot", "schedule", "former", "--daily=1"),
        ("snapshot", "schedule", "--all", "--daily=1"),
        ("policy", "set", "readers", str(policy)),
    ):
        done = node.storectl(*command)
        assert done.returncode != exits.OK
        assert "`storectl cluster upgrade`" in " ".join(done.stderr.split())


def test_snapshots_wait_for_the_upgrade_and_then_keep_what_version_2_1_wrote(tmp_path):
    (tmp_path / "release").mkdir()
    place = Place(source=check_out_release(tmp_path / "release", LAST_RELEASE))
    policy = tmp_path / "policy.json"
    policy.write_text(allowing("admin:ReadSnapshot", "arn:aws:s3:::former/*"))
    bodies = {str(size): os.urandom(size) for size in (100, 100_000, 2_000_000)}
    with (
        running_cluster(tmp_path, place_of=lambda _: place) as cluster,
        filled_ledger(cluster.nodes) as ledger,
    ):
        first, second, third = cluster.nodes
        ask(first, "PUT", "/former")
        for key, body in bodies.items():
            ask(first, "PUT", f"/former/{key}", body)
        with ledger.working():
            for source in None, place.source, None:
                for node in cluster.nodes:
                    install(cluster, ledger, node, source)
                    if source is None:
                        check_snapshots_refused(node, policy)
                assert first.status()["feature_level"] == FOURTH_LEVEL
                ledger.check()
            run(first, "cluster", "upgrade", "--yes")
            run(first, "policy", "set", "readers", str(policy))
            snapshot = json_output(first, "snapshot", "create", "former")["readable_as"]
            ledger.wait_for_progress()
        assert not ledger.failures

        for key, body in bodies.items():
            ask(second, "DELETE", f"/former/{key}")
            assert ask(third, "GET", f"/{snapshot}/{key}")[1] == body
        assert not [node for node in cluster.nodes if " bug " in node.log.read_text()]


def test_each_version_reads_what_the_other_wrote_under_load(tmp_path, earlier_version):
    def place_of(number):
        return Place(source=earlier_version if number else None)

    with (
        running_cluster(tmp_path, place_of=place_of) as cluster,
        filled_ledger(cluster.nodes) as ledger,
    ):
        current, older, stopped = cluster.nodes
        ask(current, "PUT", "/mixed")
        bodies = {}
        with ledger.working():
            for name, writer in ("current", current), ("older", older):
                for size in (100, 100_000, 5_000_000):  # inline, in the index, and in files
                    path = f"/mixed/{name}-{size}"
                    bodies[path] = os.urandom(size)
                    ask(writer, "PUT", path, bodies[path])
                ledger.wait_for_progress()
        assert not ledger.failures

        # Without the third node, every read needs the drives of both versions.
        current.wait_caught_up()
        stopped.kill()
        for reader in current, older:
            ledger.use([reader])
            ledger.check()
            for path, body in bodies.items():
                assert ask(reader, "GET", path)[1] == body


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


@contextlib.contextmanager
def running_old_store(root, store, release):
    """Yields a node of the previous release that serves a frozen store and admits nodes, and its --seed option."""
    address = f"127.0.0.1:{free_port()}"
    seed = f"--seed={address}"
    member = unpack_frozen_store(root, store)
    member.source = release
    member.arguments = (f"--peer-listen={address}", seed)
    member.settings = member.settings | share(SECRET)
    try:
        member.start()
        block_until(lambda: is_ready(member), describe=member.log.read_text)
        yield member, seed
    finally:
        member.kill()


def join_refused(node):
    """Starts a new node that must exit without writing to its drive, and returns its log on one line."""
    node.start(wait=False)
    assert node.wait_stopped() == exits.CONFIG, node.log.read_text()
    assert not any(node.drive(1).iterdir())
    return " ".join(node.log.read_text().split())


@pytest.mark.parametrize(
    ("store", "way"), [("level-2", "`storectl migrate`"), ("level-3", "`storectl cluster upgrade`")]
)
def test_a_new_node_does_not_join_an_old_store(tmp_path, release, store, way):
    with running_old_store(tmp_path / "old", store, release) as (member, seed):
        keys = member.access_key, member.secret_key

        with_secret = Place(settings=share(SECRET)).node(
            tmp_path / "secret", 1, keys, free_port(), seed
        )
        assert way in join_refused(with_secret)
        assert len(json_output(member, "node", "list")) == 1

        token = tmp_path / "token.txt"
        token.write_text(member.storectl("node", "token").stdout)
        with_token = Place().node(
            tmp_path / "token", 1, keys, free_port(), seed, f"--token-file={token}"
        )
        log = join_refused(with_token)
        assert way in log
        (listed,) = re.findall(r"`storectl node remove (\d+)`", log)
        run(member, "node", "remove", listed, "--yes")
        assert len(json_output(member, "node", "list")) == 1

        if store == "level-3":
            run(member, "cluster", "upgrade", "--yes")
            token.write_text(member.storectl("node", "token").stdout)
            try:
                with_token.start()
            finally:
                with_token.kill()
            assert len(json_output(member, "node", "list")) == 2

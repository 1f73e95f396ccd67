"""Forks of a store with one node: from copied state, after interruptions, at the original's paths, and from 1.2."""

import json
import shutil

import pytest

from cli import exits
from cluster.engine.local.format import COPIES
from cluster.state.directory import AUTHORITY_FILE, FORK_FILE, NEXT_KEY_FILE, NODE_FILE
from tests.support.e2e.node import NodeProcess, running_node
from tests.support.e2e.node_copies import copy_of, fork, running
from tests.support.metrics.scraping import ADMIN_LISTENER, Scraper, becomes
from tests.support.tier.processes import ask, run
from tests.support.upgrade.frozen_stores import assert_unchanged, unpack_frozen_store
from tests.support.upgrade.sample_store import CONTENTS, describe_store, point_at_itself

pytestmark = [pytest.mark.e2e, pytest.mark.slow]
DATA = bytes(range(250)) * 1000


@pytest.fixture(scope="module")
def original(tmp_path_factory):
    """A stopped node with one object, and the id of its cluster."""
    with running_node(tmp_path_factory.mktemp("original"), drives=2) as node:
        ask(node, "PUT", "/data")
        ask(node, "PUT", "/data/key", DATA)
        cluster = node.status()["cluster"]
        assert node.stop() == 0
    return node, cluster


def assert_is_fork(node: NodeProcess, parent: str) -> None:
    status = node.status()
    assert (status["cluster"] != parent, status["fork"]["parent"]) == (True, parent)
    assert [drive["state"] for drive in status["drives"]] == ["active"] * node.drives


def test_a_copied_state_directory_is_enough_and_metrics_show_what_is_off(original, tmp_path):
    node, parent = original
    copy = copy_of(node, tmp_path / "copy")
    copy.settings = {**copy.settings, **ADMIN_LISTENER, "STORECTL_ADMIN_METRICS_PUBLIC": "true"}
    assert "is not the id" in fork(copy, "00000000", status=exits.FAILED)
    fork(copy, parent)
    assert "nothing was changed" in fork(copy, parent)
    with running(copy), running(node):
        assert_is_fork(copy, parent)
        assert ask(copy, "GET", "/data/key")[1] == DATA
        ask(copy, "DELETE", "/data/key")
        assert ask(node, "GET", "/data/key")[1] == DATA
        assert "not a fork" in run(node, "cluster", "promote", "--all", status=exits.CONFIG)

        metrics = Scraper(copy)
        metrics.has("fork_turned_off", 3)
        with metrics.expecting(becomes("fork_turned_off", 0, work="tiers")):
            run(copy, "cluster", "promote", "tiers", "--yes")
        metrics.has("fork_turned_off", 2)


@pytest.mark.long
def test_a_live_copy_of_one_drive_is_forked_from_its_journal(tmp_path):
    with running_node(tmp_path / "original", drives=1) as node:
        ask(node, "PUT", "/data")
        ask(node, "PUT", "/data/key", DATA)
        parent, copy = node.status()["cluster"], copy_of(node, tmp_path / "copy")
    copy.process = None  # that of the original
    for path in copy.drive(1).glob("meta.db*"):
        path.unlink()
    (tmp_path / "link").hardlink_to(copy.drive(1) / "journal")
    assert "has a hard link" in fork(copy, parent, status=exits.CONFIG)
    (tmp_path / "link").unlink()
    fork(copy, parent)
    with running(copy):
        assert_is_fork(copy, parent)
        assert ask(copy, "GET", "/data/key")[1] == DATA


@pytest.mark.long
def test_a_fork_from_a_backup_leaves_the_state_directory_of_the_original_alone(original, tmp_path):
    node, parent = original
    backup, passphrase = tmp_path / "backup", tmp_path / "passphrase"
    passphrase.write_text("a passphrase that is long enough")
    with running(node):
        run(node, "cluster", "backup", str(backup), f"--passphrase-file={passphrase}")
    copy = copy_of(node, tmp_path / "copy")
    shutil.rmtree(copy.state)
    given = (f"--backup={backup}", f"--passphrase-file={passphrase}")
    before = (node.state / NODE_FILE).read_bytes()

    copy.state.symlink_to(node.state)
    output = fork(copy, parent, *given, status=exits.CONFIG)
    assert "state directory of the original" in output
    assert (node.state / NODE_FILE).read_bytes() == before
    copy.state.unlink()
    fork(copy, parent, *given)
    with running(copy):
        assert_is_fork(copy, parent)
        assert ask(copy, "GET", "/data/key")[1] == DATA


@pytest.mark.long
def test_a_backup_that_does_not_open_the_drives_is_named_before_the_fork(tmp_path, monkeypatch):
    monkeypatch.setenv("STORECTL_PASSPHRASE", "a passphrase that is long enough")
    old, new, later = (f"--backup={tmp_path / name}" for name in ("old", "new", "later"))
    with running_node(tmp_path / "original", drives=1) as node:
        parent = node.status()["cluster"]
        run(node, "cluster", "backup", str(tmp_path / "old"))
        assert node.stop() == 0
        earlier = copy_of(node, tmp_path / "earlier")
        node.start()
        run(node, "cluster", "rotate", "master-key", new, "--yes")
        run(node, "cluster", "backup", str(tmp_path / "later"))
        assert node.stop() == 0
    copy = copy_of(node, tmp_path / "copy")
    for one in copy, earlier:
        shutil.rmtree(one.state)
    assert "has another master key" in fork(earlier, parent, later, status=exits.CONFIG)
    assert "older than the last rotation" in fork(copy, parent, old, status=exits.CONFIG)
    assert not copy.state.exists()
    saved = copy.storectl(
        "salvage", f"--drives={copy.drive(1)}", f"--to={tmp_path}/out", target=[old]
    )
    assert "the backup is older" in saved.stdout + saved.stderr
    fork(copy, parent, new)
    (copy.state / NEXT_KEY_FILE).unlink()  # as after a fork by version 1.1 with the old backup
    fork(copy, parent, new)
    with running(copy):
        ask(copy, "PUT", "/data")


@pytest.mark.long
def test_the_drives_of_a_store_that_once_moved_are_not_mistaken_for_copies(original, tmp_path):
    node, parent = original
    moved, backup, passphrase = copy_of(node, tmp_path / "moved"), tmp_path / "b", tmp_path / "p"
    passphrase.write_text("a passphrase that is long enough")
    with running(moved):
        run(moved, "cluster", "promote", "--all", "--yes")
        run(moved, "cluster", "backup", str(backup), f"--passphrase-file={passphrase}")
    shutil.rmtree(moved.state)
    given = (f"--backup={backup}", f"--passphrase-file={passphrase}")
    assert "add --same-paths" in fork(moved, parent, *given, status=exits.CONFIG)


def test_a_fork_leaves_the_state_directory_of_a_stopped_original_alone(original, tmp_path):
    node, parent = original
    copy = copy_of(node, tmp_path / "copy")
    shutil.rmtree(copy.state)
    copy.state.symlink_to(node.state)
    before = {path.name: path.stat().st_mtime_ns for path in copy.state.iterdir()}
    assert "state directory of the original" in fork(copy, parent, status=exits.CONFIG)
    assert {path.name: path.stat().st_mtime_ns for path in copy.state.iterdir()} == before


@pytest.mark.long
def test_an_interrupted_fork_does_not_start_and_is_finished_by_the_same_command(original, tmp_path):
    node, parent = original
    copy = copy_of(node, tmp_path / "copy")
    written = [copy.state / AUTHORITY_FILE, copy.state / NODE_FILE]
    written += [copy.drive(1) / COPIES[0], copy.drive(1) / COPIES[1], copy.drive(2) / COPIES[0]]
    written += [copy.drive(2) / COPIES[2]]
    # A file is replaced by way of this name, so a directory there stops the command at that step.
    obstacles = [path.with_name(f"{path.name}.new") for path in written]
    for obstacle in obstacles:
        obstacle.mkdir()
    chosen = set()
    for obstacle in obstacles:
        output = fork(copy, parent, status=exits.FAILED)
        assert (obstacle.name in output, "run the command again" in output) == (True, True)
        chosen.add(json.loads((copy.state / FORK_FILE).read_text())["cluster"])
        obstacle.rmdir()
    copy.start(wait=False)
    assert copy.wait_stopped() == exits.CONFIG
    assert "has not finished" in " ".join(copy.log.read_text().split())
    fork(copy, parent)
    with running(copy):
        assert_is_fork(copy, parent)
        assert {copy.status()["cluster"]} == chosen
        assert ask(copy, "GET", "/data/key")[1] == DATA


def test_a_clone_is_forked_at_the_paths_of_the_original_only_when_told_so(original, tmp_path):
    node, parent = original
    copy_of(node, tmp_path / "kept")
    try:
        assert "add --same-paths" in fork(node, parent, status=exits.CONFIG)
        assert not (node.state / FORK_FILE).exists()
        fork(node, parent, "--same-paths")
        with running(node):
            assert_is_fork(node, parent)
            assert ask(node, "GET", "/data/key")[1] == DATA
    finally:
        shutil.rmtree(node.root)
        shutil.copytree(tmp_path / "kept", node.root)


@pytest.mark.long
def test_a_fork_of_an_upgraded_store_has_all_its_contents(tmp_path):
    node = unpack_frozen_store(tmp_path, "level-3-upgraded")
    parent = json.loads(json.loads((node.drive(1) / COPIES[0]).read_text())["format"])["cluster"]
    fork(node, parent)
    with running(node):
        point_at_itself(node)
        assert_is_fork(node, parent)
        expected = json.loads((tmp_path / CONTENTS).read_text())
        found = describe_store(node)
        # The errors that the original has counted are those of other disks.
        for described in expected, found:
            described["external indexes"] = [drive for drive, *_ in described["external indexes"]]
        assert_unchanged(expected, found)

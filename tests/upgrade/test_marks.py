"""A store of version 2.0 opens with all that its watermarks and marks say, and the old files are gone afterwards."""

import shutil

import pytest

from cli import exits
from tests.support.e2e.client import ask
from tests.support.e2e.commands import json_output
from tests.support.e2e.node import running_node
from tests.support.upgrade.release import RELEASE_2_0, check_out_release
from tests.support.waiting import block_until

pytestmark = [pytest.mark.e2e, pytest.mark.long]


@pytest.fixture
def node(tmp_path):
    """A stopped mirror of version 2.0. `old` is a copy of its second drive that lacks the last write."""
    (tmp_path / "release").mkdir()
    source = check_out_release(tmp_path / "release", RELEASE_2_0)
    with running_node(tmp_path, drives=2, arguments=("--erasure=1+1",), source=source) as node:
        assert node.stop() == exits.OK
        shutil.copytree(node.drive(2), tmp_path / "old")
        node.start()
        assert ask(node, "PUT", "/data")[0] == 200
        assert node.stop() == exits.OK
        yield node


def replace_drive(node, number, by):
    node.drive(number).rename(node.root / f"away{number}")
    by.rename(node.drive(number))


def check_refused_twice(node, reason):
    """The second start has only the converted files."""
    node.source = None
    for _ in range(2):
        node.start(wait=False)
        block_until(lambda: reason in node.storectl("drive", "list", "--json").stdout)
        assert json_output(node, "drive", "list")[1]["state"] == "faulty"
        assert node.stop() == exits.OK
        assert not any((node.drive(number) / "watermarks").exists() for number in (1, 2))
        assert "watermarks" not in (node.state / "drive-faults.json").read_text()


@pytest.mark.parametrize("witness", ["the state directory", "the other drive"])
def test_its_watermarks_reveal_an_old_copy(node, witness):
    replace_drive(node, 2, node.root / "old")
    if witness == "the state directory":
        (node.drive(1) / "watermarks").unlink()
    else:
        (node.state / "drive-faults.json").write_text("{}")
    check_refused_twice(node, "commits were lost")


def test_a_drive_that_it_has_marked_stays_out(node):
    node.drive(2).rename(node.root / "away2")
    node.start(wait=False)
    block_until(lambda: "active" in node.storectl("drive", "list").stdout)  # to take the mark
    (node.root / "old").rename(node.drive(2))
    block_until(lambda: "commits were lost" in (node.drive(1) / "format.json").read_text())
    assert node.stop() == exits.OK
    shutil.rmtree(node.drive(2))
    (node.root / "away2").rename(node.drive(2))
    check_refused_twice(node, "commits were lost")


def test_a_drive_that_it_has_given_up_stays_out(node):
    (node.root / "empty").mkdir()
    replace_drive(node, 2, node.root / "empty")
    node.start(wait=False)
    block_until(
        lambda: node.storectl("cluster", "recover", "--old-members-stopped").returncode == 0
    )
    assert node.stop() == exits.OK
    (node.root / "away2").rename(node.drive(2))
    shutil.rmtree(node.drive(1))
    check_refused_twice(node, "has given this drive up")


def test_its_backup_can_be_restored_over_the_files_of_this_version(node):
    directories = node.drive(1), node.drive(2), node.state
    for directory in directories:
        shutil.copytree(directory, node.root / "backup" / directory.name)
    node.source = None
    node.start()
    for number in range(30):
        assert ask(node, "PUT", f"/data/{number}", b"later")[0] == 200
    assert node.stop() == exits.OK
    for directory in directories:
        shutil.copytree(node.root / "backup" / directory.name, directory, dirs_exist_ok=True)
    node.start(wait=False)
    block_until(lambda: '"active"' in node.storectl("drive", "list", "--json").stdout, 60)
    assert [drive["state"] for drive in json_output(node, "drive", "list")] == ["active"] * 2

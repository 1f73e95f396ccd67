"""A drive that a forced recovery has given up does not serve its outdated store, even if it is the only one mounted."""

import shutil

import pytest

from cli import exits
from tests.support.e2e.client import ask
from tests.support.e2e.cluster import is_ready
from tests.support.e2e.commands import json_output
from tests.support.e2e.identical_nodes import identical_nodes, wait_for_one_cluster
from tests.support.e2e.node import running_node
from tests.support.e2e.wrong_clock import Clock
from tests.support.waiting import block_until

pytestmark = [pytest.mark.e2e, pytest.mark.slow]
RECOVER = "cluster", "recover", "--old-members-stopped"
DRY_RUN = "cluster", "recover", "--dry-run"


@pytest.fixture
def node(tmp_path):
    """A mirror that has gone on without its second disk, which lies in `away2` and still has the key /data/deleted."""
    with running_node(tmp_path, drives=2, arguments=("--erasure=1+1",)) as node:
        for path in "/data", "/data/deleted":
            assert ask(node, "PUT", path)[0] == 200
        assert node.stop() == exits.OK
        unmount(node, 2)
        node.start()
        assert node.storectl(*RECOVER).returncode == exits.OK
        assert ask(node, "DELETE", "/data/deleted")[0] == 204
        yield node


def unmount(node, number):
    node.drive(number).rename(node.root / f"away{number}")
    node.drive(number).mkdir()


def mount(node, number):
    shutil.rmtree(node.drive(number))
    (node.root / f"away{number}").rename(node.drive(number))


def start_on_the_old_disk(node):
    node.kill()
    unmount(node, 1)
    mount(node, 2)
    assert node.storectl("drive", "readmit", "--all").returncode
    node.start(wait=False)
    node.wait_logged("a forced recovery has given this drive up")
    block_until(lambda: "MAY BE UNDONE" in node.storectl(*DRY_RUN).stdout)


@pytest.mark.long
@pytest.mark.parametrize("is_replaced", [False, True])
def test_the_old_disk_waits_for_the_current_one(node, is_replaced):
    if is_replaced:
        json_output(node, "cluster", "resume-gc")
        assert node.storectl("drive", "replace", "--yes").returncode == exits.OK
        block_until(lambda: len(json_output(node, "drive", "list")) == 2)
    start_on_the_old_disk(node)
    assert not is_ready(node)
    node.kill()
    mount(node, 1)
    node.start()
    if is_replaced:  # the old disk is still in the place of the new one
        assert ask(node, "GET", "/data/deleted")[0] == 503
        json_output(node, "cluster", "serve-reads")
    assert ask(node, "GET", "/data/deleted")[0] == 404


@pytest.mark.long
def test_another_recovery_takes_the_old_disk_back_even_if_its_date_is_earlier(node, tmp_path):
    def serves_old_disk():
        return ask(node, "GET", "/data/deleted")[0] == 200

    node.wrapper = Clock(tmp_path / "clock", -600_000).wrapper
    start_on_the_old_disk(node)
    assert node.storectl(*RECOVER).returncode == exits.OK
    block_until(serves_old_disk, describe=node.log.read_text)
    node.kill()
    mount(node, 1)
    node.start()
    block_until(serves_old_disk, describe=node.log.read_text)


@pytest.mark.long
@pytest.mark.parametrize("has_replacement", [False, True])
def test_an_excluded_node_remembers_that_when_it_starts_alone(tmp_path, has_replacement):
    with identical_nodes(tmp_path, 3) as (first, second, third):
        for node in first, second, third:
            node.arguments = node.arguments[:-1]  # the third is no seed
        for node in first, second:
            node.start(wait=False)
        wait_for_one_cluster(first, second)
        assert ask(first, "PUT", "/data")[0] == 200
        assert second.stop() == exits.OK
        first.wait_logged("is_up=False")
        assert first.storectl(*RECOVER).returncode == exits.OK
        if has_replacement:
            third.start()
        second.start()
        second.wait_logged("was excluded by a forced recovery")
        assert first.stop() == second.stop() == exits.OK
        second.start()
        second.wait_logged("a forced recovery has given this drive up")
        assert ask(second, "GET", "/data")[0] == 503


@pytest.mark.long
def test_a_recovery_warns_that_a_rolled_back_drive_may_have_served(tmp_path):
    with running_node(tmp_path, drives=2, arguments=("--erasure=1+1",)) as node:
        assert node.stop() == exits.OK
        shutil.copytree(node.drive(1), tmp_path / "away1")
        node.start()
        assert ask(node, "PUT", "/data")[0] == 200
        assert node.stop() == exits.OK
        mount(node, 1)
        node.start()
        node.wait_logged("commits were lost")
        plan = node.storectl(*DRY_RUN)
        assert "IS UNDONE" in " ".join(plan.stdout.split()), plan


@pytest.mark.long
def test_the_old_disk_can_be_salvaged_after_a_start_beside_the_current_one(node, tmp_path):
    assert node.stop() == exits.OK
    mount(node, 2)
    node.start()
    assert node.stop() == exits.OK
    done = node.storectl("salvage", f"--drives={node.drive(2)}", f"--to={tmp_path / 'saved'}")
    assert "lacks later changes" in done.stdout
    assert list((tmp_path / "saved").rglob("deleted"))

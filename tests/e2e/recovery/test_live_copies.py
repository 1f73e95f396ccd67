"""A file copy of several running drives does not start as healthy, whereas one of a crashed store does (ADR 110)."""

import os
import shutil
import subprocess
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.support.e2e.client import ask
from tests.support.e2e.node import running_node
from tests.support.waiting import block_until

pytestmark = [pytest.mark.e2e, pytest.mark.long]
KEYS = [f"/data/{number}" for number in range(5)]


@pytest.fixture
def node(tmp_path):
    (tmp_path / "backup").mkdir()
    with running_node(tmp_path / "volume", drives=6) as running:
        ask(running, "PUT", "/data")
        replace_all(running)
        yield running


def replace_all(node):
    return [ask(node, "PUT", key, os.urandom(400_000))[0] for key in KEYS]


def copy(*paths, option="-a"):
    subprocess.run(["cp", option, *paths], check=True)


def restore(node, backup):
    for path in backup.iterdir():
        shutil.rmtree(node.root / path.name)
        path.rename(node.root / path.name)
    node.start(wait=False)


def list_advice(node):
    done = node.storectl("cluster", "status")
    return [
        line for line in done.stdout.splitlines() if "cluster recover" in line and "drive" in line
    ]


@pytest.mark.parametrize("early", ["drives", "shards"])
def test_a_live_copy_waits_for_a_forced_recovery(node, tmp_path, early):
    backup = tmp_path / "backup"
    drives = [node.drive(number) for number in range(1, 7)]
    copy(node.state, *drives[:3], backup)
    assert set(replace_all(node)) == {200}
    copy(*drives[3:], backup)
    if early == "shards":
        for drive in drives[:3]:
            copy(*drive.glob("meta.db*"), backup / drive.name)
    node.kill()
    restore(node, backup)
    block_until(lambda: "NOT READY" in node.storectl("cluster", "status").stdout)
    block_until(lambda: "while the store ran" in "".join(list_advice(node)))
    assert ask(node, "PUT", "/data/new", b"new")[0] == 503

    done = node.storectl("cluster", "recover", "--old-members-stopped")
    assert done.returncode == 0, done.stderr
    block_until(lambda: ask(node, "PUT", "/data/new", b"new")[0] == 200)


@pytest.mark.parametrize("option", ["-a", "-r"])
def test_a_store_that_has_crashed_under_load_can_be_moved(node, tmp_path, option):
    with ThreadPoolExecutor() as pool:
        for _ in range(40):
            pool.submit(replace_all, node)
        replace_all(node)
        node.kill()
    copy(node.state, *node.root.glob("drive*"), tmp_path / "backup", option=option)
    restore(node, tmp_path / "backup")
    node.wait_ready()
    assert {drive["state"] for drive in node.status()["drives"]} == {"active"}
    assert "DriveNotOpened" not in node.log.read_text()
    assert {ask(node, "GET", key)[0] for key in KEYS} == {200}

"""A boot without a disk's mount shows an old copy of its drive, in which nothing may be rebuilt (I40)."""

import subprocess
import time

import pytest

from tests.support.e2e.client import ask
from tests.support.e2e.moves import mounted
from tests.support.e2e.node import running_node
from tests.support.waiting import block_until

pytestmark = [pytest.mark.e2e, pytest.mark.long, pytest.mark.mounts]
BODY = b"x" * 100_000


def shell(*words):
    subprocess.run(words, check=True)


def list_drives(node):
    return {drive["drive"]: drive["state"] for drive in node.status()["drives"]}


def warns(node):
    return any(f"mount of {node.drive(3)} is missing" in text for text in node.status()["warnings"])


@pytest.mark.parametrize("does_disk_return", [True, False])
def test_an_old_copy_below_a_missing_mount_is_not_renewed(tmp_path, does_disk_return):
    disk = tmp_path / "disk"
    with (
        mounted(disk, 64),
        running_node(tmp_path / "node", drives=4, arguments=("--erasure=2+2",)) as node,
    ):
        drives, path = list_drives(node), node.drive(3)

        def serve_with_disk():
            shell("mount", "--bind", disk, path)
            try:
                node.start()
                block_until(lambda: list_drives(node) == drives and not warns(node))
                assert ask(node, "PUT", "/data/key", BODY)[0] == 200
                node.stop()
            finally:
                shell("umount", "-l", path)

        ask(node, "PUT", "/data")
        node.stop()
        shell("cp", "-a", f"{path}/.", disk)
        serve_with_disk()

        node.start()
        block_until(lambda: warns(node))
        node.stop()
        node.start()  # the first such start has not overwritten the record
        block_until(lambda: warns(node))
        time.sleep(7)  # no event shows that a check for damaged indexes has renewed none
        assert "IndexRenewed" not in node.log.read_text()
        assert "is missing" in node.storectl("drive", "replace", str(path), "--yes").stderr
        if does_disk_return:
            node.stop()
            serve_with_disk()
        else:
            node.storectl("drive", "replace", str(path), "--yes", "--force").check_returncode()
            block_until(lambda: not warns(node))
            assert ask(node, "GET", "/data/key") == (200, BODY)

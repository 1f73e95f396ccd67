"""A full store takes data again as soon as its objects are deleted."""

import shutil
from pathlib import Path

import pytest

from tests.support.e2e.index_damage import ask
from tests.support.e2e.node import running_node
from tests.support.programs import in_mount_namespace
from tests.support.waiting import block_until

pytestmark = pytest.mark.e2e
FREE_BYTES = {"readonly": 9 << 19, "out_of_space": 2 << 20}  # of a reserve of 6.4 MiB


@pytest.mark.parametrize(
    ("size", "state"),
    [
        (1 << 20, "readonly"),
        pytest.param(1 << 20, "out_of_space", marks=pytest.mark.long),
        pytest.param(16_000, "readonly", marks=pytest.mark.long),
    ],
)
def test_a_put_directly_after_deletions_succeeds(tmp_path, size, state):
    mount = in_mount_namespace(
        'mount -t tmpfs -o size=64m none "$1" && shift && exec "$@"', tmp_path / "drive1"
    )
    default_reserve = {"STORECTL_DRIVE_MIN_FREE_MIB": "1024"}
    with running_node(tmp_path, drives=1, wrapper=tuple(mount), settings=default_reserve) as node:
        ask(node, "PUT")
        count = 0
        while (status := ask(node, "PUT", str(count), body=bytes(size))[0]) == 200:
            count += 1
        assert status == 507
        drive = Path(f"/proc/{node.process.pid}/root{node.drive(1)}")
        (drive / "log").write_bytes(bytes(shutil.disk_usage(drive).free - FREE_BYTES[state]))
        block_until(lambda: node.status()["drives"][0]["state"] == state)
        for number in range(0, count, 2):
            assert ask(node, "DELETE", str(number))[0] == 204
        assert ask(node, "PUT", "next", body=bytes(size))[0] == 200

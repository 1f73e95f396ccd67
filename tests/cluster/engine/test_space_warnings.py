"""Unequal drives, and drives without inodes, are named in the status."""

import pytest
import trio

from cluster.engine.local.file_system.file_ops import FileOps
from cluster.engine.local.health import DriveSpaceChanged
from tests.support.node.node_in_process import Machine
from tests.support.objects.local_store import ThreadRuntime

pytestmark = pytest.mark.slow
GIB = 1 << 30


@pytest.fixture
def events(monkeypatch):
    found = []
    monkeypatch.setattr(ThreadRuntime, "emit", lambda _, event: found.append(event))
    return found


async def logged(events, kind):
    with trio.fail_after(60):
        while not (found := [one for one in events if isinstance(one, kind)]):  # noqa: ASYNC110
            await trio.sleep(0.05)
    return found


async def test_a_store_without_free_inodes_is_reported(tmp_path, monkeypatch, events):
    async with Machine(tmp_path, drives=1).running() as machine:
        monkeypatch.setattr(FileOps, "free_inodes", lambda *_: (2000, 0))
        status = await machine.ask("/cluster/status")
        assert status["sets"][0]["is_full"]
        (event,) = await logged(events, DriveSpaceChanged)
        assert "inodes" in event.reason
        assert event.reason in status["warnings"]


async def test_unequal_drives_are_reported(tmp_path, monkeypatch):
    sizes = {"d1": 100 * GIB, "d2": 95 * GIB, "d3": 100 * GIB, "d4": 40 * GIB}
    monkeypatch.setattr(FileOps, "free_bytes", lambda _, path: (sizes[path.name], 20 * GIB))
    async with Machine(tmp_path, drives=4).running() as machine:
        warnings = (await machine.ask("/cluster/status"))["warnings"]
        (warning,) = [line for line in warnings if "unequal" in line]
        assert f"{machine.directory(4)} has 40% of the size" in warning

"""A disk that hangs does not delay calls to other directories."""

import os
import threading
import time

import pytest
from msgspec.structs import replace

from cluster.drive_lifecycle.drive_list import store_list
from cluster.drive_lifecycle.start_plan import mark_formed
from cluster.drives.drive import DriveState
from cluster.engine.local.file_system import directory_calls
from cluster.engine.local.file_system.directory_calls import call_for_directories
from cluster.engine.local.file_system.file_ops import FileOps
from cluster.engine.local.format import inspect_directory
from tests.support.drives.directories import plan_for


@pytest.fixture
def impatient(monkeypatch):
    monkeypatch.setattr(directory_calls, "DIRECTORY_TIMEOUT_SECONDS", 1.0)


@pytest.fixture
def hung(formed, impatient):
    """The second directory. Opening a copy of its format.json hangs until the test ends."""
    copies = [formed[1] / name for name in ("format.json", "format.json.1", "format.json.2")]
    for copy in copies:
        copy.unlink(missing_ok=True)
        os.mkfifo(copy)
    yield formed[1]
    for copy in copies:
        os.close(os.open(copy, os.O_RDWR | os.O_NONBLOCK))


def test_an_error_propagates_and_the_directory_stays_usable(tmp_path):
    with pytest.raises(ZeroDivisionError):
        call_for_directories(lambda _: 1 // 0, [tmp_path])
    assert call_for_directories(str, [tmp_path]) == {tmp_path: str(tmp_path)}


def test_calls_do_not_pile_up_behind_a_hung_call(tmp_path, impatient):
    hangs, works = tmp_path / "hangs", tmp_path / "works"
    gate, calls = threading.Event(), []

    def work(directory):
        calls.append(directory)
        return directory == works or gate.wait(120)

    for _ in range(3):
        assert call_for_directories(work, [hangs, works]) == {works: True}
    assert calls.count(hangs) == 1
    assert calls.count(works) == 3
    gate.set()
    assert call_for_directories(work, [hangs, works]) == {hangs: True, works: True}


def test_callers_of_one_directory_are_serialized(tmp_path):
    count = 0

    def work(_):
        nonlocal count
        before = count
        time.sleep(0.01)
        count = before + 1

    callers = [
        threading.Thread(target=call_for_directories, args=(work, [tmp_path])) for _ in range(10)
    ]
    for caller in callers:
        caller.start()
    for caller in callers:
        caller.join()
    assert count == 10


def test_a_start_goes_on_without_a_directory_that_hangs(formed, hung, ids):
    plan = plan_for(formed, ids)
    states = [slot.state for slot in plan.slots]
    assert states.pop(1) is DriveState.HUNG
    assert set(states) == {DriveState.ACTIVE}
    assert "does not answer" in plan.slots[1].reason
    mark_formed(plan, FileOps())


def test_the_drive_list_is_stored_although_one_of_the_disks_hangs(formed, ids, hung):
    plan = replace(plan_for(formed, ids), revision=1)
    assert store_list(plan, formed[1:], FileOps())
    assert {inspect_directory(directory).format.revision for directory in formed[2:]} == {1}
    assert not store_list(plan, [hung], FileOps())

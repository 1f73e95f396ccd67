"""Drives return by themselves after a hang or an I/O error, unless they have lost acknowledged commits."""

import shutil
import threading

import pytest
import trio

from cluster.base.errors import ConfigError
from cluster.base.ids import DriveId
from cluster.drive_lifecycle.fault_marks import FaultKind, FaultMarks
from cluster.drive_lifecycle.keeper import DriveHeldOut
from cluster.drives.drive import DriveState
from cluster.engine.index.sqlite import INDEX_FILE, PAGE_BYTES
from cluster.engine.local.file_system.file_ops import FileOps
from cluster.engine.running_calls import InjectedDiskFault
from tests.cluster.engine.local.failing_writes import ALL_ACTIVE, commit, fail_writes, outcomes
from tests.cluster.engine.local.slots import Machine, until
from tests.support.drives.benches import expect_hang
from tests.support.waiting import until as until_true


@pytest.fixture
def machine(tmp_path):
    return Machine(tmp_path)


async def test_hung_drives_return_to_service_when_their_calls_complete(machine):
    async with machine.open() as slots:
        for drive in slots.by_id:
            slots.pretend(drive, InjectedDiskFault.HANG)
        for drive in slots.drives:
            expect_hang(drive)
        await until(slots, "hung", "hung", "hung")
        await until_true(lambda: all("returns by itself" in one.reason for one in slots.drives))
        for drive in slots.by_id:
            slots.pretend(drive, InjectedDiskFault.NONE)
        await until(slots, *ALL_ACTIVE)
        assert all([await commit(drive) for drive in slots.drives])


async def test_a_drive_is_not_opened_again_while_one_of_its_calls_hangs(machine):
    hanging, gate, openings = threading.Event(), threading.Event(), []

    def hang():
        hanging.set()
        gate.wait()

    class Counting(FileOps):
        def sync_directory(self, path):
            openings.append(path)

    machine.files = Counting()
    try:
        async with machine.open() as slots:
            drive = slots.drives[0]
            async with trio.open_nursery() as nursery:
                nursery.start_soon(drive._threads.run, hang)
                await until_true(hanging.is_set)
                nursery.cancel_scope.cancel()
            drive.health.take_out(DriveState.HUNG, "a read hung")
            with trio.move_on_after(0.5):
                await slots.keepers[drive.drive_id].readmit()
            assert (slots.drives[0].state, len(openings)) == (DriveState.HUNG, 3)
            gate.set()
            await until(slots, *ALL_ACTIVE)
    finally:
        gate.set()


async def test_drives_return_after_transient_errors_even_across_a_restart(machine):
    async with machine.open() as slots:
        first, *others = [await fail_writes(slots, index) for index in range(3)]
        assert "storectl drive readmit" in slots.drives[0].reason
        assert await outcomes(slots, first) == ["refused"]
        slots.pretend(first, InjectedDiskFault.NONE)
        await until(slots, "active", "faulty", "faulty")
    assert FaultMarks(machine.root, print).get(others[0]).kind is FaultKind.IO_ERROR
    async with machine.open() as slots:
        await until(slots, *ALL_ACTIVE)
        await until_true(lambda: not any(map(FaultMarks(machine.root, print).get, slots.by_id)))


async def test_a_drive_that_flaps_is_held_out_unless_it_is_needed_or_readmitted(machine):
    async def flap():
        drive = await fail_writes(slots, 0)
        slots.pretend(drive, InjectedDiskFault.NONE)
        return drive

    async with machine.open() as slots:
        await flap()
        await until(slots, *ALL_ACTIVE)
        assert machine.count(DriveHeldOut) == 0
        await flap()
        await until_true(lambda: machine.count(DriveHeldOut) == 1)
        await trio.sleep(0.3)
        assert "held out for 30 seconds" in slots.drives[0].reason
        slots.is_needed = lambda _: True
        await until(slots, *ALL_ACTIVE)
        slots.is_needed = lambda _: False
        drive = await flap()
        await until_true(lambda: machine.count(DriveHeldOut) == 2)
        await trio.sleep(0.3)
        assert "held out for 90 seconds" in slots.drives[0].reason
        assert await outcomes(slots, drive) == ["readmitted"]
        await flap()
        await until(slots, *ALL_ACTIVE)
        assert machine.count(DriveHeldOut) == 2


@pytest.mark.parametrize("restarts", [False, True])
async def test_a_drive_that_lost_acknowledged_commits_is_never_readmitted(machine, restarts):
    def lose_commits():
        for file in machine.directory(1).glob(f"{INDEX_FILE}*"):
            file.unlink()
        for file in (machine.root / "old").glob(f"{INDEX_FILE}*"):
            shutil.copy(file, machine.directory(1))

    async def check(slots):
        await until_true(lambda: slots.find_damaged() == [drive])
        await until_true(lambda: slots.drives[1].layout is not None)  # it is in quarantine
        assert await outcomes(slots, drive) == ["refused"]
        assert "commits were lost" in slots.drives[1].reason
        assert "storectl cluster recover" in slots.drives[1].reason

    async with machine.open():
        pass
    shutil.copytree(machine.directory(1), machine.root / "old")
    async with machine.open() as slots:
        opened = slots.drives[1]
        assert await commit(opened)
        drive = await fail_writes(slots, 1)
        await opened.wait_closed()
        if not restarts:
            lose_commits()
            slots.pretend(drive, InjectedDiskFault.NONE)
            await check(slots)
    if restarts:
        lose_commits()
    for _ in range(2):
        async with machine.open() as slots:
            await check(slots)


@pytest.mark.long
async def test_damage_that_an_error_left_in_the_index_is_found_before_the_drive_votes(machine):
    async with machine.open():
        pass
    for log in machine.directory(0).glob(f"{INDEX_FILE}-*"):
        log.unlink()  # all pages are in the database file now
    index = machine.directory(0) / INDEX_FILE
    intact = index.read_bytes()
    async with machine.open() as slots:
        opened, drive = slots.drives[0], await fail_writes(slots, 0)
        await opened.wait_closed()
        with index.open("r+b") as file:
            file.seek(2 * PAGE_BYTES + 100)  # a table that opening a drive does not read
            file.write(b"torn")
        slots.pretend(drive, InjectedDiskFault.NONE)
        await until_true(lambda: slots.keepers[drive].fault is FaultKind.CORRUPTION)
        assert await outcomes(slots, drive) == ["refused"]
        index.write_bytes(intact)  # the error was transient
        await until(slots, *ALL_ACTIVE)


async def test_a_faulty_drive_is_replaced_in_its_own_directory_and_by_nothing_else(machine):
    new = DriveId(b"n" * 16)
    async with machine.open() as slots:
        opened, old = slots.drives[2], await fail_writes(slots, 2)
        await opened.wait_closed()
        with pytest.raises(ConfigError, match="of this node already"):
            await slots.add(machine.directory(2), new)
        await slots.add(machine.directory(2), new, replacing=old)
        await until(slots, "active", "active", "faulty", "active")
        await slots.remove(old)
    async with machine.open() as slots:
        await until(slots, *ALL_ACTIVE)
        assert FaultMarks(machine.root, print).get(old) is None

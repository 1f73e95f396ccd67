"""A drive of a running node can be made slow, hung or full, and recovers afterwards."""

import pytest
import trio

from cluster.drives.drive import FULL, DriveFullError, DriveState
from cluster.drives.statuses import ask_statuses
from cluster.engine.local.kinds import indexed_drive
from cluster.engine.running_calls import InjectedDiskFault
from tests.support.drives.benches import BLOCK, LocalBench, header, stage

LARGE = [bytes(BLOCK), b"the rest"]


@pytest.fixture
def bench(tmp_path):
    return LocalBench(tmp_path)


async def test_a_hung_drive_answers_when_the_fault_is_cleared(bench):
    async with bench.open() as drive:
        drive.pretend(InjectedDiskFault.HANG)
        written = trio.Event()

        async def write():
            await stage(drive, header(), LARGE)
            written.set()

        async with trio.open_nursery() as nursery:
            nursery.start_soon(write)
            await trio.sleep(0.3)
            assert not written.is_set()
            drive.pretend(InjectedDiskFault.NONE)
            with trio.fail_after(60):
                await written.wait()
        await drive.read_blocks(header(), 0, [BLOCK])


async def test_a_slow_drive_takes_longer(bench):
    async with bench.open() as drive:
        await stage(drive, header(), LARGE)
        drive.pretend(InjectedDiskFault.SLOW)
        begun = trio.current_time()
        await drive.read_blocks(header(), 0, [BLOCK])
        assert trio.current_time() - begun >= 0.2


async def test_a_drive_that_is_too_slow_for_its_status_still_reports_its_path(bench, monkeypatch):
    monkeypatch.setattr(indexed_drive, "STATUS_DISK_SECONDS", 0.1)
    async with bench.open() as drive:
        drive.pretend(InjectedDiskFault.HANG)
        (status,) = await ask_statuses([drive])
        assert (status.path, status.state) == (str(drive.root), DriveState.ACTIVE)
        assert status.missing_shards is None
        assert status.reason.startswith(f"{drive.root} is in service, but too slow")


async def test_a_full_drive_refuses_data_until_it_has_free_space_again(bench):
    async with bench.open() as drive:
        drive._space._min_free_bytes = 1 << 20
        drive.pretend(InjectedDiskFault.FULL)
        await drive.tasks.measure()
        assert drive.state in FULL
        with pytest.raises(DriveFullError):
            drive.open_stage(header(), 100)
        drive.pretend(InjectedDiskFault.NONE)
        await drive.tasks.measure()
        assert drive.state is DriveState.ACTIVE


async def test_a_drive_that_hangs_at_the_end_can_be_opened_again(bench):
    async with bench.open() as drive:
        drive.pretend(InjectedDiskFault.HANG)
    async with bench.open() as drive:
        await stage(drive, header(), LARGE)

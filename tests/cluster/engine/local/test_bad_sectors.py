"""A bad sector costs no more than its shard, and a drive without a usable index still serves its files."""

import attrs
import pytest
from msgspec.structs import replace

from cluster.base.ids import DataId, DriveId
from cluster.drive_lifecycle.fault_marks import FaultKind
from cluster.drives.drive import DriveError, DriveState, ShardCorruptError
from cluster.engine.index.sqlite import INDEX_FILE, PAGE_BYTES
from cluster.engine.local.shards.files import shard_path
from cluster.engine.running_calls import InjectedDiskFault
from cluster.register.messages import Value
from tests.cluster.engine.local.failing_writes import fail_writes, outcomes
from tests.cluster.engine.local.slots import SETTINGS, Machine, until
from tests.support.drives.bad_sectors import BadSectors, lose_index
from tests.support.drives.benches import LocalBench, ask, header, query, stage
from tests.support.drives.shards import LARGE, read
from tests.support.waiting import until as until_true


@pytest.fixture
def bench(tmp_path):
    bench = LocalBench(tmp_path)
    bench.tools = BadSectors()
    return bench


async def test_a_disk_with_many_unreadable_shards_stays_in_service(bench):
    async with bench.open() as drive:
        for shard in map(header, range(10)):
            await stage(drive, shard, LARGE)
            bench.tools.offsets[shard_path(bench.root, shard.data_id, 0)] = 5000
            with pytest.raises(ShardCorruptError):
                await read(drive, shard, LARGE)
            assert await read(drive, shard, LARGE, 1) == LARGE[1:]
        assert drive.state is DriveState.ACTIVE


async def test_a_bad_directory_costs_only_its_own_shards(bench):
    async with bench.open() as drive:
        await stage(drive, header(1), LARGE)
        bench.tools.directories.add(bench.root / "shards/00")
        with pytest.raises(DriveError, match="directory for shards is damaged"):
            await stage(drive, header(2), LARGE)
        await drive._unlink([(header(1).data_id, 0)])
        await stage(drive, replace(header(), data_id=DataId(b"\1" * 16)), LARGE)
        assert drive.state is DriveState.ACTIVE


@pytest.mark.parametrize("loss", ["damaged", "deleted"])
async def test_files_are_served_from_the_loss_of_the_index_through_its_renewal(tmp_path, loss):
    machine, new = Machine(tmp_path), DriveId(b"n" * 16)
    root = machine.directory(0)
    async with machine.open() as slots:
        await stage(slots.drives[0], header(), LARGE)
        await slots.drives[0].stat_shard(header().data_id, 0)  # commits its row
    lose_index(root)
    if loss == "deleted":
        (root / INDEX_FILE).unlink()
    machine.settings = attrs.evolve(SETTINGS, free_seconds=3600)  # the reconciler does not begin
    for is_last in (False, True):
        async with machine.open() as slots:
            await until(slots, "faulty", "active", "active")
            assert await read(slots.drives[0], header(), LARGE) == LARGE
            assert not isinstance(await ask(slots.drives[0], query()), Value)
            if is_last:
                await slots.add(root, new, replacing=slots.drives[0].drive_id)
                for drive in (slots.drives[0], slots.by_id[new]):
                    assert await read(drive, header(), LARGE) == LARGE
                with pytest.raises(DriveError, match="yet to be verified"):
                    await slots.by_id[new].stat_shard(header().data_id, 0)
                assert await slots.by_id[new].stat_shard(header(2).data_id, 0) is None


async def test_files_are_not_served_from_the_directory_of_another_drive(tmp_path):
    machine = Machine(tmp_path)
    async with machine.open() as slots:
        await stage(slots.drives[1], header(), LARGE)
    lose_index(machine.directory(0))
    async with machine.open() as slots:
        machine.directory(0).rename(tmp_path / "away")
        machine.directory(1).rename(machine.directory(0))
        with pytest.raises(DriveError, match="holds a different drive"):
            await read(slots.drives[0], header(), LARGE)


async def test_an_unreadable_index_is_given_up_only_if_the_rest_of_its_disk_works(tmp_path):
    machine = Machine(tmp_path, files=BadSectors())
    root = machine.directory(0)
    async with machine.open() as slots:
        await stage(slots.drives[0], header(), LARGE)
        drive = await fail_writes(slots, 0)
        machine.files.offsets[root / INDEX_FILE] = 0
        machine.files.directories.add(root)
        slots.pretend(drive, InjectedDiskFault.NONE)
        for _ in range(5):
            assert await outcomes(slots, drive) == ["refused"]
        assert slots.keepers[drive].fault is FaultKind.IO_ERROR
        assert await read(slots.drives[0], header(), LARGE) == LARGE
        machine.files.directories.clear()
        await until_true(lambda: slots.find_damaged() == [drive])


class LargeFolios(BadSectors):
    """Like Linux, whose buffered reads stop short of a bad folio, and fail in all of it. It begins in block 0."""

    def open_direct(self, path):
        self.is_direct = True
        return super().open_direct(path)

    def open_read(self, path):
        self.is_direct = False
        return super().open_read(path)

    def read(self, fd, buffers, offset):
        if self.is_direct or not self.offsets:
            return super().read(fd, buffers, offset)
        self._fail_if(offset >= PAGE_BYTES)
        return PAGE_BYTES - offset


async def test_a_bad_folio_is_an_io_error_and_costs_only_the_block_with_the_sector(bench):
    bench.tools = LargeFolios()
    async with bench.open() as drive:
        await stage(drive, header(), LARGE)
        bench.tools.offsets[shard_path(bench.root, header().data_id, 0)] = 5000
        with pytest.raises(ShardCorruptError, match="Input/output error"):
            await read(drive, header(), LARGE)
        assert await read(drive, header(), LARGE[:2], 1) == LARGE[1:2]
        bench.tools.offsets.clear()

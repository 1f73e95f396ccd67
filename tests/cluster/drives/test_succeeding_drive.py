"""A drive that has taken over a position reads what it lacks from the drive before it."""

import pytest

from cluster.drives.drive import DriveError, ShardMissingError
from cluster.drives.succeeding_drive import SucceedingDrive
from tests.support.drives.benches import MemoryBench, header, stage

BLOCKS = [b"one", b"two"]


async def test_shards_that_are_not_there_yet_come_from_the_drive_before():
    async with MemoryBench().open() as new, MemoryBench().open() as former:
        drive = SucceedingDrive(new, former)
        digests = await stage(former, header(1), BLOCKS)
        assert list(await drive.read_blocks(header(1), 0, [3, 3])) == BLOCKS
        assert await drive.read_digests(header(1), 2) == digests
        with pytest.raises(ShardMissingError):
            await drive.read_blocks(header(2), 0, [3, 3])
        await stage(drive, header(2), BLOCKS)
        assert await new.stat_shard(header(2).data_id, 0) == 6
        assert await former.stat_shard(header(2).data_id, 0) is None
        former.fail("EIO")
        assert list(await drive.read_blocks(header(1), 0, [3, 3])) == BLOCKS
        former.faults.reads_fail = True
        with pytest.raises(ShardMissingError):
            await drive.read_blocks(header(1), 0, [3, 3])
        new.fail("EIO")
        new.faults.reads_fail = True
        with pytest.raises(DriveError):
            await drive.read_blocks(header(2), 0, [3, 3])

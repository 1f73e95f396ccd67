"""A drive that has taken over a position reads missing shards from its predecessor."""

import pytest

from cluster.drives.drive import DriveError, ShardMissingError
from cluster.drives.replacement_drive import ReplacementDrive
from tests.support.drives.benches import MemoryBench, header, stage

BLOCKS = [b"one", b"two"]


async def test_shards_not_yet_copied_are_read_from_the_predecessor():
    async with MemoryBench().open() as new, MemoryBench().open() as former:
        drive = ReplacementDrive(new, former)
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

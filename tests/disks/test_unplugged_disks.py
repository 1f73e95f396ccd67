"""The checks of an idle drive use no disk, and yet notice that one was unplugged."""

import fcntl
import struct

import pytest

from cluster.drives.drive import DriveState
from cluster.engine.local.file_system.file_ops import FileOps
from cluster.engine.local.format import Format, NodeDrive, write_format
from tests.support.disks.disk import GIB, mounted_disk
from tests.support.drives.index_moves import DRIVE, move, opened

FS_IOC_SHUTDOWN, WITHOUT_FLUSH = 0x8004587D, struct.pack("I", 2)
FORMAT = Format(
    cluster=bytes(16),
    node=1,
    drive=DRIVE,
    code="1+0",
    forming=False,
    members=(NodeDrive(drive=DRIVE, path="", position=0),),
)


def unplug(disk):
    """Shuts the file system down, as the kernel does when its device disappears."""
    with next(disk.path.rglob("lock")).open("rb") as file:
        fcntl.ioctl(file, FS_IOC_SHUTDOWN, WITHOUT_FLUSH)


@pytest.mark.parametrize("file_system", ["xfs", "ext4"])
@pytest.mark.parametrize("victim", ["drive", "ssd"])
def test_an_unplugged_disk_is_noticed_without_io(tmp_path, file_system, victim):
    root, ssd = tmp_path / "drive", tmp_path / "ssd"
    for path in root, ssd:
        path.mkdir()
    with mounted_disk(tmp_path / victim, file_system, GIB) as disk:
        write_format(root, FORMAT, FileOps())
        move(root, ssd)
        with opened(root, ssd) as directory:
            assert directory.guard.check() is None
            disk.sync()
            disk.evict([])
            reads = disk.counters().reads
            assert directory.guard.is_unchanged()
            assert not directory.external_index.check()
            assert disk.counters().reads == reads
            unplug(disk)
            if victim == "drive":
                assert not directory.guard.is_unchanged()
                assert directory.guard.check()[0] is DriveState.FAULTY
            else:
                assert "Mount its disk" in directory.external_index.check()

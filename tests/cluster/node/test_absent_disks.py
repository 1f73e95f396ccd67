"""No store is formed below a mount point of /etc/fstab that has nothing mounted."""

import pytest

from cluster.base.errors import ConfigError
from cluster.drive_lifecycle.absent_disks import refuse_absent_disks
from cluster.drive_lifecycle.spare_record import SpareRecord

USUAL = (
    "# /dev/sdb1 {root} ext4\n\nUUID=1 / ext4 defaults 0 1\n/swap none swap sw\nproc /proc proc\n"
)


@pytest.mark.parametrize(
    ("line", "drive", "state", "is_refused"),
    [
        ("", "disk/storectl-drive", "disk/storectl-state", False),
        ("/dev/sdb1 {root}/disk xfs nofail", "disk/storectl-drive", "disk/storectl-state", True),
        ("/dev/sdb1\t{root}/disk/ xfs", "disk/a/b", "state", True),
        ("/dev/sdb1 {root}/disk xfs", "link/drive", "state", True),
        ("/dev/sdb1 {root}/disk xfs", "drive", "disk/state", True),
        ("/dev/sdb1 {root}/my\\040disk xfs", "my disk", "state", True),
        ("/dev/sdb1 {root}/disk xfs", "disk2", "state", False),
        ("/dev/sdb1 {root}/disk/storectl-drive xfs", "disk/storectl-drive", "state", True),
    ],
)
def test_a_disk_that_the_machine_lists_must_be_mounted(tmp_path, line, drive, state, is_refused):
    (tmp_path / "link").symlink_to("disk")
    fstab = tmp_path / "fstab"
    fstab.write_text((USUAL + line).format(root=tmp_path))
    spare = SpareRecord.locate([tmp_path / drive], {"XDG_STATE_HOME": str(tmp_path / "home")})
    if is_refused:
        with pytest.raises(ConfigError, match="is not mounted"):
            refuse_absent_disks(spare, tmp_path / state, fstab)
    else:
        refuse_absent_disks(spare, tmp_path / state, fstab)


def test_a_damaged_note_is_not_taken_for_none(tmp_path):
    drive = tmp_path / "drive"
    spare = SpareRecord.locate([drive], {"XDG_STATE_HOME": str(tmp_path / "home")})
    note = spare.locate_sibling(drive) / "mount-depth"
    note.parent.mkdir(parents=True)
    note.write_bytes(bytes(8))
    with pytest.raises(ConfigError, match="may have held a store"):
        refuse_absent_disks(spare, tmp_path / "state", tmp_path / "fstab")

"""Which drives of a single node make a backup of the master key unnecessary."""

from pathlib import Path

import pytest

from cluster.access.key_custody import do_drives_keep_key
from cluster.state.locations import parse_location

SYSTEM = "/var/lib/storectl"
FIRST = "/1/storectl-state"


@pytest.mark.parametrize(
    ("drives", "state", "data_shards", "is_kept"),
    [
        ("/1", SYSTEM, 1, False),
        ("/data/drive", "/data/state", 1, False),
        ("/1 /2", SYSTEM, 1, True),
        ("/1 /2 /3 /4 /5 /6", SYSTEM, 4, True),
        ("postgresql://host/objects", SYSTEM, 1, False),
        ("postgresql://host/one postgresql://host/two", SYSTEM, 1, False),
        ("/mnt/disk", "/mnt/storectl-state", 1, False),
        ("/1/storectl-drive", FIRST, 1, True),
        ("/1/storectl-drive /2/storectl-drive", FIRST, 1, False),
        ("/1/storectl-drive /2/storectl-drive /3/storectl-drive", FIRST, 2, True),
    ],
)
def test_the_drives_keep_the_key_or_end_with_it(drives, state, data_shards, is_kept):
    locations = [parse_location(drive) for drive in drives.split()]
    assert do_drives_keep_key(locations, Path(state), data_shards) is is_kept


def test_a_link_that_cannot_be_followed_does_not_count_as_beside_the_key(tmp_path):
    drive = tmp_path / "storectl-drive"
    drive.symlink_to(drive)
    with pytest.raises(OSError, match="Too many levels"):
        do_drives_keep_key([drive], tmp_path / "storectl-state", 1)

"""Which empty directories are new volumes, and whose place an empty node takes (I40)."""

from pathlib import Path

import pytest
from msgspec.structs import replace

from cluster.drive_lifecycle.mount_depths import describe_unmounted, find_depth
from cluster.engine.local.mount_table import parse_mounts
from cluster.layout.members import NodeEntry
from cluster.node.join.succession import choose_predecessor
from tests.cluster.node.join.bootstrap import bootstrap, joining

DRIVE = Path("/mnt/disk/data")


def measure(mount):
    """`mount` is a directory of a file system, and the point at which that appears."""
    table = f"1 0 8:1 / / rw - ext4 /dev/sda1 rw\n2 1 8:16 {mount} rw - xfs /dev/sdb rw"
    return {str(DRIVE): find_depth(parse_mounts(table), DRIVE)} if mount else {}


@pytest.mark.parametrize(
    ("before", "now", "is_new_volume"),
    [
        ("/ /mnt/disk", "/ /mnt/disk", True),
        ("/ /mnt/disk", "/ /mnt/disk/data", True),
        ("/ /mnt/disk", "/ /elsewhere", False),
        ("/ /mnt/disk", "/ /mnt", False),
        ("/claims/a /mnt/disk/data", "/claims/b /mnt/disk/data", True),
        ("/ /mnt/disk/data", "/mnt/of-the-host /mnt/disk/data", False),
        ("/a/deep/bind/mount /mnt/disk", "/ /elsewhere", False),
        (None, "/ /mnt/disk/data", True),
        (None, "/ /mnt/disk", False),
        ("/ /mnt/disk", None, False),
    ],
)
def test_a_directory_that_lies_deeper_than_before_lacks_its_disk(before, now, is_new_volume):
    assert (not describe_unmounted([DRIVE], measure(before), measure(now))) == is_new_volume


@pytest.mark.parametrize(
    ("name", "address", "fields", "expected"),
    [
        ("unique", "new:1", {}, 1),
        ("other", "a:1", {}, None),
        ("shared", "b:1", {}, 2),
        ("shared", "b:3", {}, None),
        ("unique", "a:1", {"revoked": (1,)}, None),
        ("unique", "a:1", {"feature_level": 3}, None),
    ],
)
def test_the_name_and_then_the_address_choose_the_predecessor(name, address, fields, expected):
    formed = bootstrap()
    formed.add(joining(2))
    formed.add(joining(3))
    nodes = (
        NodeEntry(1, "a:1", name="unique"),
        NodeEntry(2, "b:1", name="shared"),
        NodeEntry(3, "b:2", name="shared"),
    )
    layout = replace(formed.layout(), **{"nodes": nodes, "feature_level": 4} | fields)
    found = choose_predecessor(layout, (), name, address)
    assert (found and found.node) == expected

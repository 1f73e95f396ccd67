"""Which empty directories are new volumes, and whose place an empty node takes (I40)."""

from pathlib import Path

import attrs
import pytest
from msgspec.structs import replace

from cluster.drive_lifecycle.mount_depths import describe_unmounted, find_depth, find_unmounted
from cluster.engine.local.file_system.mount_table import parse_mounts
from cluster.layout.members import NodeEntry
from cluster.node.join.succession import EmptyNode, Permitted, find_predecessor, judge_succession
from tests.cluster.node.join.bootstrap import bootstrap, joining

DRIVE = Path("/mnt/disk/data")


def measure(mount):
    """`mount` is a directory of a file system, the point at which that appears, and optionally its Btrfs subvolume."""
    if not mount:
        return {}
    root, point, *subvolumes = mount.split()
    options = ",".join(["rw", *(f"subvol={name}" for name in subvolumes)])
    table = (
        f"1 0 8:1 / / rw - ext4 /dev/sda1 rw\n2 1 8:16 {root} {point} rw - any /dev/sdb {options}"
    )
    return {str(DRIVE): find_depth(parse_mounts(table), DRIVE)}


EMPTY = EmptyNode(
    name="unique",
    address="a:1",
    locations=[DRIVE],
    depths=measure("/ /mnt/disk"),
    replace_volumes="mounted",
)


@pytest.mark.parametrize(
    ("before", "now", "is_new_volume"),
    [
        ("/ /mnt/disk", "/ /mnt/disk", True),
        ("/ /mnt/disk", "/ /mnt/disk/data", False),
        ("/ /mnt/disk", "/ /elsewhere", False),
        ("/ /mnt/disk", "/ /mnt", False),
        ("/claims/a /mnt/disk/data", "/claims/b /mnt/disk/data", True),
        ("/ /mnt/disk/data", "/mnt/of-the-host /mnt/disk/data", False),
        ("/a/deep/bind/mount /mnt/disk", "/ /elsewhere", False),
        ("/a/deep/bind/mount /mnt/disk", "/of-the-host /mnt/disk", False),
        ("/@data /mnt/disk /@data", "/@new /mnt/disk /@new", True),
        ("/@data /mnt/disk /@data", "/of-the-host /mnt/disk", False),
        ("/@/data /mnt/disk /@/data", "/@/of-the-host /mnt/disk /@", False),
        (None, "/ /mnt/disk/data", False),
        ("/ /mnt/disk", None, False),
    ],
)
def test_only_a_directory_that_is_mounted_as_before_is_a_new_volume(before, now, is_new_volume):
    assert (not describe_unmounted([DRIVE], measure(before), measure(now))) == is_new_volume


@pytest.mark.parametrize(
    ("before", "now", "is_missing"),
    [
        ("/ /mnt/disk", "/ /mnt/disk", False),
        ("/ /mnt/disk", "/ /elsewhere", True),
        ("/ /elsewhere", "/ /mnt/disk", False),
        ("/ /mnt/disk/data", "/mnt/of-the-host /mnt/disk/data", True),
        ("/a/deep/bind/mount /mnt/disk", "/ /elsewhere", True),
        (None, "/ /elsewhere", False),
        ("/ /mnt/disk", None, False),
    ],
)
def test_a_directory_that_lies_deeper_than_before_has_lost_its_mount(before, now, is_missing):
    assert bool(find_unmounted([DRIVE], measure(before), measure(now))) == is_missing


@pytest.mark.parametrize(
    ("name", "address", "fields", "running", "expected"),
    [
        ("unique", "new:1", {}, (), 1),
        ("unique", "new:1", {}, (1,), None),
        ("other", "a:1", {}, (), 1),
        ("other", "new:1", {}, (), None),
        ("shared", "b:1", {}, (3,), 2),
        ("shared", "b:3", {}, (), None),
        ("unique", "a:1", {"revoked": (1,)}, (), None),
    ],
)
def test_the_address_or_a_unique_name_finds_the_predecessor(
    name, address, fields, running, expected
):
    formed = bootstrap()
    formed.add(joining(2))
    formed.add(joining(3))
    nodes = (
        NodeEntry(1, "a:1", name="unique"),
        NodeEntry(2, "b:1", name="shared"),
        NodeEntry(3, "b:2", name="shared"),
    )
    layout = replace(formed.layout(), nodes=nodes, **fields)
    found = find_predecessor(layout, running, attrs.evolve(EMPTY, name=name, address=address))
    assert (found and found.node) == expected


@pytest.mark.parametrize(
    ("changes", "recorded", "way_out"),
    [
        ({}, "/ /mnt/disk", None),
        ({"replace_volumes": "never"}, "/ /mnt/disk", "REPLACE_VOLUMES=mounted"),
        ({"replace_volumes": "never"}, "/ /mnt", "REPLACE_VOLUMES=empty"),
        ({}, "/ /mnt", "REPLACE_VOLUMES=empty"),
        ({"replace_volumes": "empty"}, "/ /mnt", None),
        ({"replace_volumes": "empty"}, None, "node token"),
        ({"replace_volumes": "empty", "locations": [Path("/mnt/dsik")]}, "/ /mnt", "node token"),
        ({"locations": [DRIVE, Path("/mnt/dsik")]}, "/ /mnt/disk", "node token"),
        ({"name": "other"}, "/ /mnt/disk", "node token"),
        ({"address": "new:1"}, "/ /mnt/disk", "node token"),
    ],
)
def test_a_place_is_taken_only_on_request_and_as_the_member_had_it(changes, recorded, way_out):
    member = NodeEntry(1, "a:1", name="unique", mounts=tuple(measure(recorded).items()))
    verdict = judge_succession(member, attrs.evolve(EMPTY, **changes))
    if way_out is None:
        assert verdict == Permitted()
    else:
        assert way_out in verdict.reason

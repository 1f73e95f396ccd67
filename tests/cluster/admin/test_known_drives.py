"""Operators name drives by id or path."""

import pytest

from cluster.admin.known_drives import (
    KnownDrive,
    find_known_drive,
)
from cluster.base.errors import ConfigError, NotFoundError
from cluster.base.ids import NodeId
from cluster.drives.drive import DriveState, DriveStatus, DriveUsage
from cluster.drives.shared_space import divide_shared_space, limit_shares
from cluster.topology.changes.positions import PositionRef
from tests.support.topology.layouts import drive_ref

ME = NodeId(1)


def known(node, index, path, *, place=None, total=100, free=50, file_system=0):
    ref = drive_ref(node, index)
    status = DriveStatus(
        drive=ref.drive, path=path, position=0, state=DriveState.ACTIVE, reason="", missing_shards=0,
        usage=DriveUsage(total=total, free=free, available=free, file_system=file_system),
    )  # fmt: skip
    return KnownDrive(
        ref=ref,
        node_name=str(ref.node),
        status=status,
        position=place,
        role="placed" if place else "free",
    )


OLD, OTHERS = (
    known(1, 0, "/mnt/d1", place=PositionRef(0, 0)),
    known(2, 0, "/mnt/d1", place=PositionRef(0, 1)),
)
BESIDE, FAR = known(1, 7, "/mnt/d1"), known(3, 0, "/mnt/d9", place=PositionRef(0, 2), free=5)
DRIVES = [OTHERS, OLD, BESIDE, FAR]


def test_a_path_resolves_first_to_this_node_and_to_the_drive_with_a_position():
    assert find_known_drive(DRIVES, "/mnt/d1", ME) is OLD
    assert find_known_drive(DRIVES, "/mnt/d1/", ME) is OLD
    assert find_known_drive(DRIVES, "/mnt/d9", ME) is FAR
    with pytest.raises(ConfigError, match="by its id"):
        find_known_drive(DRIVES, "/mnt/d1", NodeId(3))


def test_an_id_may_be_shortened_as_long_as_it_names_one_drive():
    assert find_known_drive(DRIVES, FAR.ref.drive.hex().upper(), ME) is FAR
    with pytest.raises(ConfigError, match="matches several"):
        find_known_drive(DRIVES, "00000000", ME)
    for text in ("000", "ffff", "/mnt/nowhere"):
        with pytest.raises(NotFoundError, match="drive list"):
            find_known_drive(DRIVES, text, ME)


def test_a_file_system_that_drives_share_counts_once():
    statuses = [known(1, 0, "/mnt/d1", file_system=one).status for one in (7, 7, 8, 0, 0)]
    shares = [one.usage for one in divide_shared_space(statuses)]
    assert [one.total for one in shares] == [50, 50, 100, 100, 100]
    assert [one.available for one in shares] == [25, 25, 50, 50, 50]


def test_the_part_of_an_absent_drive_does_not_go_to_the_others():
    present = [
        known(1, index, "/mnt/d1", total=300, free=150, file_system=7).status for index in (0, 1)
    ]
    absent = DriveStatus.missing(drive_ref(1, 2).drive, "it has failed")
    listed = {status.drive: 100 for status in (*present, absent)}
    *shares, _ = limit_shares(divide_shared_space([*present, absent]), listed)
    assert [(one.usage.total, one.usage.available) for one in shares] == [(100, 50)] * 2
    grown = limit_shares(divide_shared_space(present), listed)
    assert [one.usage.total for one in grown] == [150, 150]

"""Tests the thresholds at which a drive refuses shards, and at which it also refuses records."""

import pytest

from cluster.drives.drive import UNLIMITED, DriveState
from cluster.engine.local.space.free_space import FreeSpace, JournalUsage

GIB = 1 << 30
ACTIVE, READONLY, OUT_OF_SPACE = DriveState.ACTIVE, DriveState.READONLY, DriveState.OUT_OF_SPACE


def free_space(free, *, spare=0, total=100 * GIB, min_free_bytes=2 * GIB):
    made = FreeSpace(min_free_bytes=min_free_bytes, min_free_ratio=0.01)
    made.update(total, free, spare)
    return made


def test_a_repaired_shard_may_take_more_of_the_reserve_than_records_do():
    assert not free_space(2 * GIB).reserve(1)
    out_of_space = free_space(GIB - 1)
    assert out_of_space.decide_state(ACTIVE) is OUT_OF_SPACE
    assert not out_of_space.reserve(GIB // 2, for_repair=True)
    assert out_of_space.reserve(GIB // 2 - 1, for_repair=True)


def test_announced_bytes_take_no_space_from_other_buckets():
    space = free_space(3 * GIB)
    assert space.reserve_announced(GIB, "hostile")
    assert not space.reserve_announced(1, "hostile")
    assert not space.reserve_announced(GIB + 1, "other")
    assert space.reserve_announced(GIB, "other")
    assert space.reserve(GIB)


def test_repaired_shards_leave_space_for_their_commits():
    space = free_space(GIB // 2 + (1 << 20))
    assert sum(space.reserve(1000, for_repair=True) for _ in range(1000)) == 16


@pytest.mark.parametrize(
    ("before", "free_mib", "after"),
    [
        (ACTIVE, 2048, ACTIVE),
        (ACTIVE, 2047, READONLY),
        (ACTIVE, 1024, READONLY),
        (ACTIVE, 1023, OUT_OF_SPACE),
        (ACTIVE, 0, OUT_OF_SPACE),
        (READONLY, 1024, READONLY),
        (READONLY, 1023, OUT_OF_SPACE),
        (READONLY, 3072, READONLY),
        (READONLY, 3073, ACTIVE),
        (OUT_OF_SPACE, 2047, OUT_OF_SPACE),
        (OUT_OF_SPACE, 2048, READONLY),
        (OUT_OF_SPACE, 3073, ACTIVE),
    ],
)
def test_the_state_follows_the_free_space_with_hysteresis(before, free_mib, after):
    assert free_space(free_mib << 20).decide_state(before) is after


@pytest.mark.parametrize(
    "state",
    [DriveState.REBUILDING, DriveState.FAULTY, DriveState.MISSING, DriveState.WRONG],
)  # fmt: skip
def test_free_space_does_not_affect_other_drive_states(state):
    assert free_space(0).decide_state(state) is state


def test_before_the_first_measurement_nothing_is_known():
    assert FreeSpace(min_free_bytes=1, min_free_ratio=0.0).decide_state(READONLY) is READONLY


def test_a_small_file_system_has_a_small_reserve():
    assert (
        free_space(99 << 20, total=1 << 30).decide_state(ACTIVE) is READONLY
    )  # of a tenth: 102 MiB
    assert free_space(103 << 20, total=1 << 30).decide_state(ACTIVE) is ACTIVE


def test_free_space_in_the_index_counts_only_for_rows():
    made = free_space(2 * GIB - 1, spare=GIB)
    assert made.decide_state(OUT_OF_SPACE) is READONLY
    made = free_space(2 * GIB - 1, spare=2 * GIB)
    assert made.decide_state(OUT_OF_SPACE) is ACTIVE
    assert not made.reserve(16 * 1024)  # would be a file
    assert made.reserve(16 * 1024, in_index=True)


@pytest.mark.parametrize(
    ("before", "inodes", "after", "is_short"),
    [
        (ACTIVE, (2000, 400), ACTIVE, False),
        (ACTIVE, (2000, 200), ACTIVE, True),
        (ACTIVE, (2000, 199), READONLY, True),
        (ACTIVE, (2000, 0), READONLY, True),  # records need no inodes
        (READONLY, (2000, 300), READONLY, True),
        (READONLY, (2000, 301), ACTIVE, True),
        (ACTIVE, (10**9, 10**4), ACTIVE, False),
        (READONLY, (0, 0), ACTIVE, False),  # a file system that does not count them
    ],
)
def test_a_drive_without_inodes_is_full(before, inodes, after, is_short):
    space = free_space(50 * GIB)
    space.update(100 * GIB, 50 * GIB, 0, inodes)
    assert (space.decide_state(before), space.is_short) == (after, is_short)
    assert space.lacks_inodes or after is ACTIVE


def test_repairs_leave_the_last_inodes():
    space = free_space(50 * GIB)
    space.update(100 * GIB, 50 * GIB, 0, (2000, 49))
    assert not space.reserve(1 << 20, for_repair=True)
    assert space.reserve(1000, in_index=True, for_repair=True)


@pytest.mark.parametrize("before", [ACTIVE, READONLY])
def test_a_file_system_that_reports_no_size_is_never_full(before):
    space = free_space(0, total=0)
    assert (space.decide_state(before), space.is_short) == (ACTIVE, False)
    assert space.reserve(5 * GIB)
    assert space.usage.available == UNLIMITED


@pytest.mark.parametrize(
    ("free", "stored", "wanted", "size", "fits", "is_displaced"),
    [
        (100, 20, 20, 74, True, False),
        (100, 20, 20, 75, True, True),
        (100, 20, 20, 112, True, True),
        (100, 20, 20, 113, False, False),  # emptying the journal would not help
        (8, 1, 1, 1, True, False),  # a small journal lies within the reserve
        (8, 1, 1, 2, False, False),
        (26, 20, 20, 0, True, False),
        (25, 20, 20, 0, True, True),
        (1, 1, 1, 0, False, True),  # deletions need the reserve
        (25, 0, 50, 17, True, False),
    ],
)
def test_a_journal_takes_no_space_from_data(free, stored, wanted, size, fits, is_displaced):
    space = FreeSpace(min_free_bytes=8 * GIB, min_free_ratio=0)
    space.update(1000 * GIB, free * GIB, 0, journal=JournalUsage(stored * GIB, wanted * GIB))
    assert space.fits(size * GIB, in_index=False) == fits
    assert space.displaces_journal(size * GIB, in_index=False) == is_displaced

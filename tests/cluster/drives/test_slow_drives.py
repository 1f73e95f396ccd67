"""Tests for how long a slow drive is avoided, and by which kinds of access."""

import pytest

from cluster.base.ids import DriveId
from cluster.drives.slow_drives import DriveAccess, SlowDrives

DRIVE = DriveId(bytes(16))
LOOKUP, SCAN, SHARD_READ, VOTE, SHARD_WRITE = DriveAccess
READS = LOOKUP, SCAN, SHARD_READ


def slow_at(access, *times):
    table = SlowDrives()
    for now in times:
        table.note_slow(access, [DRIVE], now)
    return table


def avoiding(table, now):
    return {access for access in DriveAccess if DRIVE in table.find(access, now)}


@pytest.mark.parametrize("access", [*READS, VOTE])
def test_no_lost_race_lets_a_write_leave_a_drive_out(access):
    table = SlowDrives()
    for now in range(0, 300, 3):
        table.note_slow(access, [DRIVE], now)
        assert not table.find(SHARD_WRITE, now + 1.5)


@pytest.mark.parametrize(
    ("accesses", "times", "returns_at"),
    [
        ((LOOKUP, SCAN), [0], 2),
        ((LOOKUP, SCAN), [0, 0, 1], 3),  # requests that ran at the same time are no relapse
        ((LOOKUP, SCAN), [0, 2], 10),
        ((LOOKUP, SCAN), [0, 2, 10], 42),
        ((LOOKUP, SCAN), [0, 2, 10, 42], 74),
        ((LOOKUP, SCAN), [0, 2, 40], 42),
        ((SHARD_READ,), [0], 10),
        ((SHARD_READ,), [0, 0, 1], 11),
        ((SHARD_READ,), [0, 10, 20], 52),
        ((SHARD_READ,), [0, 10, 50], 60),
    ],
)
def test_each_relapse_lengthens_the_hold(accesses, times, returns_at):
    for access in accesses:
        table = slow_at(access, *times)
        assert avoiding(table, returns_at - 0.1) == {access}
        assert not avoiding(table, returns_at)
        assert not avoiding(table, returns_at + 30)
        assert not any(table.entries.values())


def test_a_timely_read_ends_no_hold_but_prevents_a_relapse():
    table = slow_at(LOOKUP, 0)
    table.note_timely(LOOKUP, [DRIVE], 1)
    assert avoiding(table, 1) == {LOOKUP}
    table.note_timely(LOOKUP, [DRIVE], 2)
    table.note_slow(LOOKUP, [DRIVE], 3)
    assert not avoiding(table, 5)


def test_reads_avoid_a_voter_only_if_it_stays_late_and_only_during_its_hold():
    assert avoiding(slow_at(VOTE, 0, 0.5), 1.5) == {VOTE}
    table = slow_at(VOTE, 0, 1)
    assert [avoiding(table, now) for now in (1, 3)] == [{VOTE, LOOKUP, SCAN}, {VOTE}]


def test_a_voter_is_avoided_until_it_keeps_up():
    table = slow_at(VOTE, 0, 600)
    assert avoiding(table, 600) == {VOTE, LOOKUP, SCAN}
    table.note_timely(VOTE, [DRIVE], 601)
    assert not avoiding(table, 601)

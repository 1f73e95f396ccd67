"""Tests which drives count as far slower than the others, and for how long writes avoid them."""

import pytest

from cluster.base.ids import DriveId
from cluster.drives.slow_drives import DriveAccess, SlowDrives
from cluster.objects.laggards import BusyClock, BusyTime, LagDetector, find_laggards

DRIVE = DriveId(bytes(16))


def test_overlapping_operations_count_once():
    clock = BusyClock()
    clock.begin(1)
    clock.begin(2)
    clock.end(3)
    assert clock.read(4) == 3
    clock.end(5)
    assert clock.read(9) == 4


@pytest.mark.parametrize(
    ("local", "remote", "laggards"),
    [
        pytest.param([9, 9], [9, 9, 9, 9], 0, id="all are slow"),
        pytest.param([0, 0], [5, 6, 7, 15], 0, id="full links"),
        pytest.param([0, 0, 0, 0], [9, 9], 0, id="the only link"),
        pytest.param([0, 0], [0, 0, 0, 0.04], 0, id="too little to matter"),
        pytest.param([0, 0], [0, 0, 0, 0.2], 0b100000, id="a remote disk"),
        pytest.param([5, 1], [1, 1, 1, 1], 0b000001, id="a local disk"),
        pytest.param([0, 0], [0, 0, 1, 1], 0, id="not worth a weaker code"),
        pytest.param([0, 0], [1, 1, 9, 9], 0b110000, id="a link"),
        pytest.param([0, 0], [0, 9, 9, 9], 0, id="no majority is faster"),
    ],
)
def test_laggards(local, remote, laggards):
    times = [
        BusyTime(seconds, position, 0.001 * (position >= len(local)), 4)
        for position, seconds in enumerate(local + remote)
    ]
    assert find_laggards(times, fewest=4, needed=5).bitmap == laggards


@pytest.mark.parametrize("round_trip", [0.1, 0.3])
def test_a_distant_drive_is_no_laggard(round_trip):
    times = [BusyTime(0.002, position, 0.001, 4) for position in range(5)]
    distant = BusyTime(3 * round_trip, 5, round_trip, 4)
    assert not find_laggards([*times, distant], fewest=4, needed=5)


def test_the_slow_pings_of_a_starved_node_do_not_excuse_its_drives():
    healthy = [BusyTime(0.2, position, 0.001, 6) for position in range(4)]
    starved = [BusyTime(10, position, 4, 6) for position in (4, 5)]
    assert find_laggards(healthy + starved, fewest=4, needed=5).bitmap == 0b110000


def test_rare_hiccups_leave_no_drive_out():
    drives = SlowDrives()
    lags = LagDetector(drives, 2)
    assert not any(lags.note_lag(DRIVE, 1, now) for now in range(0, 1000, 10))


def test_trials_decide_when_a_drive_returns():
    drives = SlowDrives()
    lags = LagDetector(drives, 2)
    assert [lags.note_lag(DRIVE, 1, now) for now in (1, 2)] == [False, True]
    assert [drives.begin_trial(DRIVE, now) for now in (3, 4, 4)] == [False, True, False]
    drives.end_trial(DRIVE, 0.25, 4.25, has_kept_up=False)
    assert [drives.begin_trial(DRIVE, now) for now in (8, 9)] == [False, True]
    assert drives.begin_trial(DRIVE, 11)  # the client of the last one is slow
    drives.end_trial(DRIVE, 0.01, 12, has_kept_up=True)
    drives.end_trial(DRIVE, 0.01, 12.5, has_kept_up=False)  # and has left
    assert not drives.find(DriveAccess.SHARD_WRITE, 12.5)
    assert lags.note_lag(DRIVE, 2, 14)  # a relapse
    assert [drives.begin_trial(DRIVE, now) for now in (21, 22)] == [False, True]


def test_a_drive_returns_without_writes():
    drives = SlowDrives()
    lags = LagDetector(drives, 2)
    lags.note_lag(DRIVE, 2, 0)
    assert (
        bool(drives.find(DriveAccess.SHARD_WRITE, 11)),
        bool(drives.find(DriveAccess.SHARD_WRITE, 13)),
    ) == (True, False)

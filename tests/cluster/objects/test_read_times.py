"""Tests when a drive counts as slow or a read as late, and how often reads may be hedged."""

from cluster.base.ids import DriveId
from cluster.drives.slow_drives import DriveAccess, SlowDrives
from cluster.objects.hedging import KEPT, ReadTimes

FAST, SLOW = DriveId(b"f" * 16), DriveId(b"s" * 16)


class Times(ReadTimes):
    def __init__(self, share, least_seconds):
        self.table = SlowDrives()
        super().__init__(self.table, share, least_seconds)

    def is_slow(self, drive, now):
        return drive in self.table.find(DriveAccess.SHARD_READ, now)


def usual(seconds=0.002, count=KEPT):
    times = Times(0.03, 0.02)
    for _ in range(count):
        times.note_start()
        times.note(FAST, seconds, 0.0)
    return times


def test_a_read_is_late_after_one_and_a_half_times_the_95th_percentile():
    times = usual(0.1)
    assert times.delay == 0.15000000000000002
    for _ in range(5):
        times.note(FAST, 3.0, 0.0)  # fewer than 5 % of reads
    assert times.delay < 0.2


def test_no_read_is_late_before_the_minimum_delay():
    assert usual(0.000_1).delay == 0.02


def test_abandoned_reads_do_not_move_the_percentiles():
    times = usual()
    for _ in range(10 * KEPT):
        times.note_given_up(SLOW, 9.0, 0.0)
    times.note(FAST, 0.002, 0.0)
    assert times.delay == 0.02


def test_a_slow_drive_is_retried_later_and_judged_by_the_new_result():
    times = usual()
    assert not times.is_slow(SLOW, 0.0)
    times.note_given_up(SLOW, 0.5, 0.5)
    times.note_given_up(SLOW, 0.5, 1.0)
    assert times.is_slow(SLOW, 1.0)
    assert times.is_slow(SLOW, 10.9)
    assert not times.is_slow(SLOW, 11.0)
    times.note_given_up(SLOW, 0.03, 12.0)  # late again, and not waited for as long
    assert times.is_slow(SLOW, 21.9)
    times.note(SLOW, 0.002, 22.0)  # from its cache
    assert not times.is_slow(SLOW, 22.0)
    times.note(SLOW, 0.5, 23.0)
    assert times.is_slow(SLOW, 54.9)
    for _ in range(20):
        times.note(SLOW, 0.002, 55.0)
    times.note(SLOW, 0.5, 56.0)  # it has recovered, so one slow read means nothing
    assert not times.is_slow(SLOW, 56.0)


def test_one_stall_that_delays_all_reads_of_a_drive_does_not_mark_it_as_slow():
    times = usual()
    for now in 1.0, 1.01, 1.02:
        times.note(SLOW, 0.5, now)
    times.note(SLOW, 0.002, 1.1)
    times.note(SLOW, 0.5, 2.0)
    assert not times.is_slow(SLOW, 2.0)
    times.note(SLOW, 0.5, 3.0)
    assert times.is_slow(SLOW, 3.0)


def test_a_short_wait_does_not_mark_a_drive_as_slow():
    times = usual()
    times.note(SLOW, 0.019, 0.0)
    times.note_given_up(SLOW, 0.001, 0.0)
    assert not times.is_slow(SLOW, 0.0)
    assert not times.is_slow(FAST, 0.0)


def test_no_drive_is_slow_before_the_usual_latency_is_known():
    times = Times(0.03, 0.02)
    times.note(SLOW, 9.0, 0.0)
    assert not times.is_slow(SLOW, 0.0)


def test_the_budget_is_a_share_of_the_reads_and_a_small_burst():
    times = Times(0.03, 0.02)
    assert sum(iter(times.try_hedge, False)) == 10
    hedged = 0
    for _ in range(1000):
        times.note_start()
        hedged += times.try_hedge()
    assert 29 <= hedged <= 30
    for _ in range(1000):
        times.note_start()
    assert sum(iter(times.try_hedge, False)) == 10


def test_no_read_is_hedged_if_the_hedge_share_is_zero():
    times = Times(0.0, 0.02)
    times.note_start()
    assert not times.try_hedge()

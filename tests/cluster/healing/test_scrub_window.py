"""A scrub stays within its window, keeps its period there, and says when it cannot."""

import random

import pytest
import trio
from hypothesis import given, strategies as st

from cluster.base.errors import ConfigError
from cluster.drives.scrub_window import ScrubWindow, parse_scrub_window
from cluster.drives.throttle import BackgroundSettings
from cluster.healing.scrubber.progress import LATE_SHARDS, ScrubCheckpoint
from tests.support.drives.benches import BLOCK, LocalBench, header, stage
from tests.support.healing.scrubbing import count_reads, status_of
from tests.support.waiting import until

HOUR, DAY, WEEK = 3_600_000, 86_400_000, 7 * 86_400_000
MONDAY = 4 * DAY + 2900 * WEEK
WINDOWS = st.builds(
    lambda days, start, hours: ScrubWindow(days, 60 * start, 60 * hours),
    st.integers(1, 127), st.integers(0, 23), st.integers(1, 24),
)  # fmt: skip


@pytest.mark.parametrize(
    ("text", "hours"),
    [("sun 22:00-2:00", [0, 1, 166, 167]), ("Sun-Mon,Wed 03:00-04:00", [3, 51, 147])],
)
def test_the_open_hours_of_a_week(text, hours):
    window = parse_scrub_window(text)
    assert [at for at in range(168) if not window.closed_seconds(MONDAY + at * HOUR)] == hours


@pytest.mark.parametrize(
    "text", ["", "Sat", "1-5", "24:00-01:00", "01:60-02:00", "Sam 01:00-02:00"]
)
def test_invalid_windows_are_refused(text):
    with pytest.raises(ConfigError, match="as in"):
        parse_scrub_window(text)


@given(WINDOWS, st.integers(0, 167), st.integers(0, 12))
def test_only_open_hours_count_towards_the_end_of_the_work(window, hour, work):
    assert parse_scrub_window(str(window)) == window
    now, left = MONDAY + hour * HOUR, work
    assert now - WEEK < window.last_opening_ms(now) <= now
    end = window.end_ms(now, work * HOUR)
    while left:
        now, left = now + HOUR, left - (not window.closed_seconds(now))
    assert end == now


@pytest.mark.parametrize(
    ("text", "days", "next_day"), [("01:00-05:00", 7, 7), ("Mon 01:00-05:00", 30, 28)]
)
def test_the_next_scan_begins_at_the_last_opening_within_the_period(text, days, next_day):
    plan = ScrubCheckpoint(begun_ms=MONDAY + HOUR + 500)
    assert plan.next_ms(days * DAY, parse_scrub_window(text)) == MONDAY + HOUR + next_day * DAY


def test_the_time_that_a_scan_needs_is_estimated_from_its_shards():
    plan, window = ScrubCheckpoint(), parse_scrub_window("00:00-06:00")
    plan.begin(MONDAY, 0, None, random.Random(1))
    plan.total, plan.done = 16 * 10**12, 10**6
    plan.note_work(60)  # rows are far slower than shards
    assert not plan.status(MONDAY, WEEK, window).is_window_too_short
    plan.reach((LATE_SHARDS, b""), MONDAY)
    plan.done += 6 * 10**9
    plan.note_work(60)
    status = plan.status(MONDAY, WEEK, window)
    assert (status.is_window_too_short, (status.end_ms - MONDAY) // HOUR) == (True, 7 * 24 + 2)
    assert not plan.status(MONDAY, WEEK, parse_scrub_window("00:00-07:00")).is_window_too_short


async def test_only_a_requested_scrub_runs_outside_the_window(tmp_path):
    bench = LocalBench(tmp_path)
    opened, switch = count_reads(bench), bench.settings.background
    minute = bench.runtime.wall_ms() // 60_000
    now, later = (ScrubWindow(127, (minute + ahead) % 1440, 60) for ahead in (0, 120))
    async with bench.open() as drive:
        for number in range(1, 13):
            await stage(drive, header(number), [bytes(BLOCK)])
        switch.apply(BackgroundSettings(scrub_window=now, mib_per_second=0.25))
        await until(lambda: opened)
        switch.apply(BackgroundSettings(scrub_window=later))
        await trio.sleep(0.5)
        assert len(opened) < 12
        assert status_of(drive).share < 1
        switch.apply(BackgroundSettings(scrub_window=now))
        await until(lambda: status_of(drive).share == 1)  # it is not spread over the week
        switch.apply(BackgroundSettings(scrub_window=later, scrub_request=1))
        await until(lambda: len(opened) == 24)

"""The anti-entropy scan costs almost nothing until there is a reason to expect work."""

import pytest
import trio
from msgspec.structs import replace

from cluster.healing.anti_entropy.scan import AntiEntropyScan
from cluster.healing.anti_entropy.schedule import ScanSchedule
from tests.support.healing.world import world

DAY, PAGE = 86_400.0, 0.01


def rest(schedule, *, had_work=False, is_last=False):
    schedule.note_page(PAGE, 0.0, had_work=had_work, is_last=is_last)
    return schedule.due


def walk(schedule, pages):
    """Returns the seconds that a pass without work takes to reach its last page."""
    seconds = sum(rest(schedule) for _ in range(pages))
    assert rest(schedule, is_last=True) == 60
    return seconds


@pytest.mark.parametrize(("pages", "seconds"), [(10, 6000), (10_000, DAY), (100_000, 100_000)])
def test_a_pass_takes_its_period_unless_it_is_very_short_or_very_long(pages, seconds):
    schedule = ScanSchedule(DAY, 60, 0.0, 0.0)
    # The length of the first pass is not known in advance.
    assert walk(schedule, pages) < 8 * seconds
    assert walk(schedule, pages) == pytest.approx(seconds, rel=0.01)


def test_after_work_the_scan_stays_fast_until_a_whole_pass_has_found_none():
    schedule = ScanSchedule(DAY, 60, 0.0, 0.0)
    assert rest(schedule, had_work=True) == 3 * PAGE
    assert [walk(schedule, 10) for _ in range(3)] == [10, 10, 6000]


@pytest.mark.parametrize("trouble", ["none", "outage", "drive"])
async def test_a_fault_speeds_up_the_scan(autojump_clock, trouble):
    async with world(rows=2) as w:
        for number in range(9):
            await w.put(b"%d" % number)
        outages = []
        rows = AntiEntropyScan(bytes(16), 60.0, lambda: len(outages))
        assert await rows.step(w.copier, w.drives[0], w.layout, 10**6, {0}) > 50
        if trouble == "outage":
            outages.append("a peer")
        elif trouble == "drive":
            w.drives[1].fail("broken")
        await trio.sleep(60)
        assert (await rows.step(w.copier, w.drives[0], w.layout, 10**6, {0}) > 50) == (
            trouble == "none"
        )


async def test_the_scan_resumes_after_a_restart(autojump_clock):
    async with world(rows=2) as w:
        await w.adopt(replace(w.layout, epoch=2))
        with w.hung(3):
            for number in range(6):
                await w.put(b"%d" % number)
        await AntiEntropyScan(bytes(16), 60.0, lambda: 0).step(
            w.copier, w.drives[0], w.layout, 10**6, {0}
        )
        await trio.sleep(1)
        for drive in w.drives:
            drive.crash()
        await trio.sleep(1)
        await AntiEntropyScan(bytes(16), 60.0, lambda: 0).step(
            w.copier, w.drives[0], w.layout, 10**6, {0}
        )
        assert (await w.copier.missing_rows(w.drives[3], 9)).rows[0].row == w.ref(b"2").row


@pytest.mark.parametrize("reason", ["window", "write", "deletion", "outage"])
async def test_outside_the_scrub_window_an_idle_drive_is_scanned_only_for_a_reason(
    autojump_clock, reason
):
    async def scans_within_an_hour(*, may_sleep=True):
        cursors = {await w.drives[0].scan_cursors.load("0/chosen")}
        for _ in range(60):
            await rows.step(w.copier, w.drives[0], w.layout, 900_000, {0}, may_sleep=may_sleep)
            cursors.add(await w.drives[0].scan_cursors.load("0/chosen"))
            await trio.sleep(60)
        return len(cursors) - 1

    async with world(rows=2) as w:
        await w.adopt(replace(w.layout, epoch=2))
        for number in range(9):
            await w.put(b"%d" % number)
        outages = []
        rows = AntiEntropyScan(bytes(16), 60.0, lambda: len(outages))
        await scans_within_an_hour()
        assert not await scans_within_an_hour()
        if reason == "write":
            await w.put(b"new")
        elif reason == "deletion":
            await w.delete(b"0")
        elif reason == "outage":
            outages.append("a peer")
        pages = await scans_within_an_hour(may_sleep=reason != "window")
        assert pages == 1 if reason == "write" else pages > 1
        assert not await scans_within_an_hour()

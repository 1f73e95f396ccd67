"""Tests how clock jumps and the majority of nodes determine whether a clock is trusted."""

import pytest

from cluster.base.clock_trust import (
    FIRST_DATE_MS,
    SETTLING_MS,
    ClockReading,
    JumpDetector,
    has_steady_majority,
    judge_clock,
)

MINUTE, HOUR, DAY = 60_000, 3_600_000, 86_400_000
START = FIRST_DATE_MS + 1000 * DAY  # the steady time at which each case begins
RIGHT, AHEAD, BEHIND = ClockReading(0), ClockReading(2 * HOUR), ClockReading(-400 * DAY)
CORRECTED, JUMPED = ClockReading(0, -2 * HOUR), ClockReading(2 * HOUR, 2 * HOUR)


@pytest.mark.parametrize(
    ("steps", "jumped_ms"),
    [
        ([(20_000, 0)], 0),
        ([(2 * HOUR, 0)], 2 * HOUR),
        ([(2 * HOUR, 0), (1000, 1)], 0),
        ([(2 * HOUR, 0), (2 * HOUR, 2 * HOUR - 1)], 2 * HOUR),
        ([(2 * HOUR, 0), (2 * HOUR, 2 * HOUR)], 0),
        ([(400 * DAY, 0), (400 * DAY, 399 * DAY)], 400 * DAY),
        ([(400 * DAY, 0), (HOUR, 1)], HOUR),
        ([(DAY, 0), (2 * DAY, MINUTE), (2 * DAY, 2 * DAY)], 2 * DAY),  # two steps of one jump
        ([(n * DAY, n * 12 * HOUR) for n in range(1, 50)], 2 * DAY),  # each jump ends by itself
        ([(DAY, 0), (-DAY, 1), (DAY, 2)], DAY),
        ([(-MINUTE, 0), (-MINUTE, MINUTE)], 0),
        ([(-START, 0), (-START, 9 * DAY)], -START),  # 1970 is never trusted
        ([(-START, 0), (-START, 9 * DAY), (HOUR, 9 * DAY)], HOUR),
        ([(-DAY, 0), (-DAY, SETTLING_MS - 1)], -DAY),
        ([(-DAY, 0), (-DAY, SETTLING_MS)], 0),
        ([(-DAY, 0), (-DAY, SETTLING_MS), (0, SETTLING_MS + 1)], DAY),
        ([(-DAY, 10 * DAY)], -DAY),  # the time before a jump does not count
        ([(5 * MINUTE, 0), (5 * MINUTE, SETTLING_MS)], 0),
        ([(20_000 * n, n * 1000) for n in range(11)], 200_000),  # small steps add up
        ([(1000 * n, n * HOUR) for n in range(2000)], 0),  # but not those of an hourly ntpdate
    ],
)
def test_clock_jumps_are_detected(steps, jumped_ms):
    detector = JumpDetector(0, START)
    readings = [detector.read(offset_ms, START + now_ms) for offset_ms, now_ms in steps]
    assert readings[-1].jumped_ms == jumped_ms


@pytest.mark.parametrize(
    ("clock", "others", "message"),
    [
        (RIGHT, [], ""),
        (RIGHT, [RIGHT, AHEAD], ""),
        (AHEAD, [RIGHT, RIGHT], "is 2 hours ahead of those of other nodes"),
        (BEHIND, [RIGHT, RIGHT, BEHIND, RIGHT], "is 400 days behind"),
        (RIGHT, [AHEAD], "behind another node's"),
        (JUMPED, [JUMPED, JUMPED], "`storectl node accept-clock`"),
        (CORRECTED, [], "has jumped back by 2 hours"),
    ],
)
def test_clock_problems_are_reported(clock, others, message):
    problem = judge_clock(clock, [clock, *others], 1 + len(others), START).doubt
    assert message in problem
    assert bool(problem) is bool(message)


@pytest.mark.parametrize(
    ("others", "ahead_ms"), [([AHEAD, RIGHT], None), ([AHEAD, AHEAD, RIGHT], 0)]
)
def test_nodes_that_are_down_make_no_majority_of_a_minority(others, ahead_ms):
    assert judge_clock(AHEAD, [AHEAD, *others], 5, START).ahead_ms == ahead_ms


@pytest.mark.parametrize(
    ("clock", "others", "ahead_ms", "behind_ms"),
    [
        (RIGHT, [RIGHT, BEHIND], 0, 0),
        (JUMPED, [JUMPED, JUMPED], 2 * HOUR, 0),
        (JUMPED, [RIGHT, RIGHT], None, 0),
        (CORRECTED, [], None, 2 * HOUR),
        (ClockReading(0, -2 * DAY), [], None, None),
        (RIGHT, [AHEAD], None, 2 * HOUR),
        (BEHIND, [RIGHT, RIGHT], None, None),
        (RIGHT, [BEHIND, BEHIND], None, None),
        (ClockReading(-START), [], None, None),
    ],
)
def test_how_far_a_clock_may_be_wrong(clock, others, ahead_ms, behind_ms):
    verdict = judge_clock(clock, [clock, *others], 1 + len(others), START)
    assert (verdict.ahead_ms, verdict.behind_ms) == (ahead_ms, behind_ms)


@pytest.mark.parametrize(
    ("clock", "others", "lag_ms"),
    [
        (RIGHT, [RIGHT, AHEAD], 0),
        (JUMPED, [JUMPED, JUMPED], 0),
        (CORRECTED, [], 2 * HOUR),
        (ClockReading(0, -2 * DAY), [], 2 * DAY),
        (RIGHT, [AHEAD], 0),
        (RIGHT, [AHEAD, AHEAD], 2 * HOUR),
        (RIGHT, [BEHIND, BEHIND], 0),
        (ClockReading(-START, -START), [], START),
    ],
)
def test_the_lag_of_a_clock_has_no_limit(clock, others, lag_ms):
    assert judge_clock(clock, [clock, *others], 1 + len(others), START).lag_ms == lag_ms


@pytest.mark.parametrize(
    ("clock", "others", "lead_ms"),
    [
        (RIGHT, [BEHIND], 0),
        (AHEAD, [RIGHT, RIGHT], 2 * HOUR),
        (ClockReading(HOUR, HOUR), [], HOUR),
        (ClockReading(0, 0, HOUR), [], 0),
        (CORRECTED, [], 0),
    ],
)
def test_a_clock_in_doubt_may_lead(clock, others, lead_ms):
    assert judge_clock(clock, [clock, *others], 1 + len(others), START).lead_ms == lead_ms


def test_the_first_date_of_a_clock_that_was_never_set_is_trusted():
    detector = JumpDetector(0, MINUTE)
    assert detector.read(0, MINUTE).jumped_ms < 0
    assert detector.read(START, 2 * MINUTE).jumped_ms == 0


@pytest.mark.parametrize(
    ("clock", "others", "nodes", "confirmed"),
    [
        (CORRECTED, [RIGHT, RIGHT], 3, True),
        (CORRECTED, [RIGHT], 3, False),
        (CORRECTED, [RIGHT, CORRECTED], 3, False),
        (CORRECTED, [RIGHT], 5, False),
        (CORRECTED, [], 1, False),
        (JUMPED, [JUMPED, JUMPED], 3, False),
        (JUMPED, [JUMPED, RIGHT], 3, False),
        (JUMPED, [AHEAD, RIGHT], 3, False),
    ],
)
def test_which_peers_confirm_a_clock_jump(clock, others, nodes, confirmed):
    assert has_steady_majority(clock, others, nodes) is confirmed

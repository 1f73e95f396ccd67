"""Tests how clock jumps and the majority of nodes determine whether a clock is trusted."""

import pytest

from cluster.base.clock_trust import (
    SETTLING_MS,
    ClockReading,
    JumpDetector,
    describe_problem,
    is_confirmed,
)

MINUTE, HOUR, DAY = 60_000, 3_600_000, 86_400_000
RIGHT, AHEAD, BEHIND = ClockReading(0), ClockReading(2 * HOUR), ClockReading(-400 * DAY)
CORRECTED, JUMPED = ClockReading(0, -2 * HOUR), ClockReading(2 * HOUR, 2 * HOUR)


@pytest.mark.parametrize(
    ("steps", "jumped_ms"),
    [
        ([(20_000, 0)], 0),
        ([(2 * HOUR, 0)], 2 * HOUR),
        ([(2 * HOUR, 0), (1000, 1)], 0),
        ([(2 * HOUR, 0), (2 * HOUR, 100 * DAY)], 2 * HOUR),
        ([(-DAY, 0), (-DAY, SETTLING_MS - 1)], -DAY),
        ([(-DAY, 0), (-DAY, SETTLING_MS)], 0),
        ([(-DAY, 0), (-DAY, SETTLING_MS), (0, SETTLING_MS + 1)], DAY),
        ([(-DAY, 10 * DAY)], -DAY),  # the time before a jump does not count
        ([(5 * MINUTE, 0), (5 * MINUTE, SETTLING_MS)], 0),
        ([(20_000 * n, n * MINUTE) for n in range(10)], 180_000),  # small steps add up
        ([(1000 * n, n * HOUR) for n in range(2000)], 0),  # but not those of an hourly ntpdate
    ],
)
def test_clock_jumps_are_detected(steps, jumped_ms):
    detector = JumpDetector(0, 0)
    readings = [detector.read(offset_ms, now_ms) for offset_ms, now_ms in steps]
    assert readings[-1].jumped_ms == jumped_ms


@pytest.mark.parametrize(
    ("clock", "others", "message"),
    [
        (RIGHT, [], ""),
        (RIGHT, [RIGHT, AHEAD], ""),
        (AHEAD, [RIGHT, RIGHT], "is 2 hours ahead of those of most nodes"),
        (BEHIND, [RIGHT, RIGHT, BEHIND, RIGHT], "is 400 days behind"),
        (RIGHT, [AHEAD], "behind another node's"),
        (JUMPED, [JUMPED, JUMPED], "`storectl node accept-clock`"),
        (CORRECTED, [], "has jumped back by 2 hours"),
    ],
)
def test_clock_problems_are_reported(clock, others, message):
    problem = describe_problem(clock, [clock, *others])
    assert message in problem
    assert bool(problem) is bool(message)


@pytest.mark.parametrize(
    ("clock", "others", "nodes", "confirmed"),
    [
        (CORRECTED, [RIGHT, RIGHT], 3, True),
        (CORRECTED, [RIGHT], 3, True),
        (CORRECTED, [RIGHT, CORRECTED], 3, True),
        (CORRECTED, [RIGHT], 5, False),
        (CORRECTED, [], 1, False),
        (JUMPED, [JUMPED, JUMPED], 3, False),
        (JUMPED, [JUMPED, RIGHT], 3, False),
        (JUMPED, [AHEAD, RIGHT], 3, False),
    ],
)
def test_which_peers_confirm_a_clock_jump(clock, others, nodes, confirmed):
    assert is_confirmed(clock, others, nodes) is confirmed

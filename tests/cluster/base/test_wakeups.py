"""A task that waits for work misses no wake-up, and is not woken without one."""

from functools import partial

import trio

from cluster.base.wakeups import Wakeup, end_at_beat, seconds_to_beat, wait_for_any


async def test_wakeups_before_a_wait_end_that_wait_and_no_other(autojump_clock):
    wakeup = Wakeup()
    wakeup.set()
    wakeup.set()
    await wakeup.wait(10)
    assert trio.current_time() == 0
    await wakeup.wait(10)
    assert trio.current_time() == 10


async def test_a_cancelled_wait_leaves_the_flag_set(autojump_clock):
    wakeup = Wakeup()
    wakeup.set()
    with trio.move_on_after(0):
        await wakeup.wait()
    await wakeup.wait(10)
    assert trio.current_time() == 0


async def test_the_first_of_several_waits_or_the_timeout_ends_them_all(autojump_clock):
    await wait_for_any(Wakeup().wait, partial(trio.sleep, 3), seconds=10)
    assert trio.current_time() == 3
    await wait_for_any(Wakeup().wait, seconds=10)
    assert trio.current_time() == 13


async def test_checks_that_begin_at_different_times_meet_at_each_beat(autojump_clock):
    await trio.sleep(3)
    assert seconds_to_beat(10) == 7
    assert end_at_beat(30) == 27
    await trio.sleep(7)
    assert seconds_to_beat(10) == 10
    assert seconds_to_beat(30) == 20

"""One timer enforces the deadlines of all rounds, and ends the rounds when it stops."""

import trio

from cluster.metadata.rounds import Round, RoundTimer


async def test_shielded_rounds_end_with_the_watch(autojump_clock: trio.testing.MockClock) -> None:
    watch = RoundTimer()
    results: list[bool] = []

    async def wait_for_nothing() -> None:
        waiting = Round([], lambda _, __: False, watch)
        waiting.shielded = True
        for _ in range(2):  # the second begins when the watch is over
            waiting.reopen()
            results.append(await waiting.wait(1000))

    with trio.fail_after(500):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(watch.run)
            nursery.start_soon(wait_for_nothing)
            await trio.testing.wait_all_tasks_blocked()
            nursery.cancel_scope.cancel()
    assert results == [False, False]


class Steps(trio.abc.Instrument):
    """Counts how often the task of a timer runs."""

    count = 0

    def before_task_step(self, task):
        self.count += task.name.endswith("RoundTimer.run")


async def test_the_timer_sleeps_until_a_round_is_due(autojump_clock, nursery):
    timer, steps, hedged = RoundTimer(), Steps(), []
    nursery.start_soon(timer.run)
    nursery.start_soon(Round([], lambda _, __: False, timer).wait, 1000)
    await trio.sleep(1)
    trio.lowlevel.add_instrument(steps)
    waiting = Round([], lambda _, __: False, timer)
    waiting.hedge_at, waiting.on_hedge = 3, lambda: hedged.append(trio.current_time())
    assert not await waiting.wait(10)
    assert (hedged, trio.current_time(), steps.count) == ([3], 11, 2)


async def test_calls_are_never_early_and_share_their_wake_ups(autojump_clock, nursery):
    timer, steps, delays = RoundTimer(), Steps(), []
    trio.lowlevel.add_instrument(steps)
    nursery.start_soon(timer.run)
    for _ in range(1000):
        now = trio.current_time()
        timer.call_later(1.0, lambda asked=now: delays.append(trio.current_time() - asked))
        await trio.sleep(0.01)
    await trio.sleep(2)
    assert len(delays) == 1000
    assert 0.999 < min(delays) <= max(delays) < 1.251
    assert steps.count <= 41

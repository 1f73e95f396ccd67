"""An error ends one task, is reported, and ends no other task. A cancellation passes through."""

from itertools import pairwise

import pytest
import trio

from cluster.base.supervision import (
    FIRST_PAUSE_SECONDS,
    LONGEST_PAUSE_SECONDS,
    Background,
    Ticker,
    keep_all_running,
    keep_running,
    run_isolated,
)


@pytest.mark.parametrize(
    "error", [ValueError("x"), MemoryError(), ExceptionGroup("g", [ValueError("x")])]
)
async def test_an_error_is_reported_unwrapped_and_does_not_propagate(error):
    events = []

    async def work():
        raise error

    assert not await run_isolated(work, task="some work", emit=events.append)
    (event,) = events
    assert event.task == "some work"
    assert event.error is (error.exceptions[0] if isinstance(error, ExceptionGroup) else error)


async def test_a_cancellation_propagates_even_if_grouped_with_an_error():
    events = []

    async def fail_when_cancelled():
        try:
            await trio.sleep_forever()
        finally:
            raise ValueError("on the way out")

    async def work():
        async with trio.open_nursery() as nursery:
            nursery.start_soon(trio.sleep_forever)
            nursery.start_soon(fail_when_cancelled)

    with trio.move_on_after(0.01) as scope:
        await run_isolated(work, task="w", emit=events.append)
        raise AssertionError("it was cancelled")
    assert scope.cancelled_caught
    assert isinstance(events[0].error, ValueError)


@pytest.mark.parametrize("error", [KeyboardInterrupt, SystemExit])
async def test_exceptions_that_end_the_process_propagate(error):
    async def work():
        raise error

    with pytest.raises(BaseException) as caught:
        await run_isolated(work, task="w", emit=print)
    assert isinstance(caught.value, error)


async def test_a_failed_task_restarts_with_growing_delays(autojump_clock):
    starts, events = [], []

    async def work():
        starts.append(trio.current_time())
        if len(starts) == 20:
            return
        raise ValueError

    await keep_running(work, task="w", emit=events.append)
    pauses = [round(after - before, 6) for before, after in pairwise(starts)]
    assert pauses[0] == pytest.approx(FIRST_PAUSE_SECONDS)
    assert pauses == sorted(pauses)
    assert pauses[-1] == pytest.approx(LONGEST_PAUSE_SECONDS)
    assert len(events) == 19


async def test_failures_of_services_and_background_work_are_isolated(autojump_clock):
    events, starts = [], []

    async def broken():
        starts.append(trio.current_time())
        raise KeyError("broken")

    async def sound():
        await trio.sleep(10)
        starts.append("sound")

    async def late(name):
        raise ValueError(name)

    with trio.move_on_after(20):
        async with trio.open_nursery() as nursery:
            Background(nursery, events.append).start_soon(late, "background")
            await keep_all_running({"broken": broken, "sound": sound}, events.append)
    assert "sound" in starts
    assert starts.index("sound") > 3
    assert {type(event.error) for event in events} == {KeyError, ValueError}
    assert {event.task for event in events if isinstance(event.error, KeyError)} == {"broken"}


async def test_a_ticker_runs_once_at_a_time_and_restarts_after_its_end_or_an_error(autojump_clock):
    times, events, answers = [], [], [False, True]

    def tick(now):
        times.append(now)
        return answers.pop()

    async with trio.open_nursery() as nursery:
        ticker = Ticker(Background(nursery, events.append), 1, tick)
        for _ in range(3):
            ticker.start()
            ticker.start()
            await trio.sleep(10)
    assert times == [1, 2, 11, 21]
    assert [type(event.error) for event in events] == [IndexError, IndexError]

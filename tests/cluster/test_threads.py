"""Work in threads: its result, the limit on threads, and cancellation."""

import threading

import pytest
import trio
import trio.testing

from cluster.base.threads import run_in_thread


async def test_the_caller_gets_the_result_or_the_error_of_another_thread():
    limiter = trio.CapacityLimiter(1)
    assert await run_in_thread(threading.get_ident, limiter) != threading.get_ident()
    with pytest.raises(ZeroDivisionError):
        await run_in_thread(lambda: 1 / 0, limiter)
    assert not limiter.borrowed_tokens


async def test_a_cancelled_caller_starts_no_work():
    done = []
    with trio.CancelScope() as scope:
        scope.cancel()
        await run_in_thread(lambda: done.append(1), trio.CapacityLimiter(1))
    assert scope.cancelled_caught
    assert not done


@pytest.mark.parametrize("abandon", [False, True])
async def test_a_thread_keeps_its_place_after_its_caller_is_cancelled(abandon):
    limiter, gate, scope, ended = trio.CapacityLimiter(1), threading.Event(), trio.CancelScope(), []

    async def first():
        with scope:
            await run_in_thread(gate.wait, limiter, abandon_on_cancel=abandon)
        ended.append("first")

    async with trio.open_nursery() as nursery:
        try:
            nursery.start_soon(first)
            await trio.testing.wait_all_tasks_blocked()
            nursery.start_soon(run_in_thread, lambda: ended.append("second"), limiter)
            scope.cancel()
            await trio.testing.wait_all_tasks_blocked()
            assert ended == (["first"] if abandon else [])
            assert limiter.statistics().tasks_waiting == 1
        finally:
            gate.set()
    assert sorted(ended) == ["first", "second"]
    assert not limiter.borrowed_tokens

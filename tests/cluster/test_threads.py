"""Blocking work runs in threads, and holds its place in the limiter until it has returned."""

import threading

import pytest
import trio

from cluster.base.threads import run_in_thread


async def test_a_thread_gives_its_result_or_its_error():
    limiter = trio.CapacityLimiter(1)
    assert await run_in_thread(threading.get_ident, limiter) != threading.get_ident()
    with pytest.raises(ZeroDivisionError):
        await run_in_thread(lambda: 1 // 0, limiter)
    assert limiter.available_tokens == 1


@pytest.mark.parametrize("abandon", [True, False])
async def test_a_cancelled_caller_waits_only_for_work_that_must_not_be_abandoned(abandon):
    limiter, begun, gate, ended = trio.CapacityLimiter(1), trio.Event(), threading.Event(), []
    token = trio.lowlevel.current_trio_token()

    def work():
        token.run_sync_soon(begun.set)
        gate.wait(120)
        ended.append(True)

    async with trio.open_nursery() as nursery:

        async def call():
            try:
                await run_in_thread(work, limiter, abandon_on_cancel=abandon)
            finally:
                assert bool(ended) is not abandon

        nursery.start_soon(call)
        await begun.wait()
        nursery.cancel_scope.cancel()
        if not abandon:
            gate.set()
    assert limiter.available_tokens == (0 if abandon else 1)
    gate.set()
    with trio.fail_after(60):
        await limiter.acquire()  # as soon as the thread has returned


async def test_work_that_gets_no_thread_gives_its_place_back(monkeypatch):
    def refuse(*_):
        raise RuntimeError("can't start new thread")

    monkeypatch.setattr(trio.lowlevel, "start_thread_soon", refuse)
    limiter = trio.CapacityLimiter(1)
    with pytest.raises(RuntimeError, match="start new thread"):
        await run_in_thread(int, limiter)
    assert limiter.available_tokens == 1

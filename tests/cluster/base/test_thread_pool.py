"""The thread pool keeps to its limit and its order, and loses no thread to cancellations."""

import contextlib
import threading
from functools import partial

import pytest
import trio
import trio.testing

from cluster.base.thread_pool import ThreadPool


class Blocked:
    """Work that runs until it is released."""

    def __init__(self):
        self.begun, self.released = threading.Event(), threading.Event()

    def __call__(self):
        self.begun.set()
        return self.released.wait(60)

    async def wait_begun(self):
        assert await trio.to_thread.run_sync(self.begun.wait, 60)


async def test_jobs_beyond_the_limit_wait_and_keep_their_order():
    pool, first, done = ThreadPool(1), Blocked(), []
    async with trio.open_nursery() as nursery:
        for work in (first, *(partial(done.append, number) for number in range(5))):
            nursery.start_soon(pool.run, work)
            await trio.testing.wait_all_tasks_blocked()
        assert done == []
        first.released.set()
    assert done == [0, 1, 2, 3, 4]


@pytest.mark.parametrize("pool_count", [1, 2])
async def test_a_job_waits_for_a_running_thread_if_no_other_can_be_started(pool_count):
    pools = [ThreadPool(100) for _ in range(pool_count)]
    first, done = Blocked(), []

    def work(number):
        first()
        done.append(number)

    with contextlib.ExitStack() as stack:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(pools[0].run, first)
            await first.wait_begun()
            stack.callback(threading.stack_size, threading.stack_size(1 << 46))
            for number in range(98):  # more than the idle threads in Trio's cache
                nursery.start_soon(pools[0].run, partial(work, number))
            await trio.testing.wait_all_tasks_blocked()
            nursery.start_soon(pools[-1].run, partial(work, 98))
            await trio.testing.wait_all_tasks_blocked()
            first.released.set()
    assert sorted(done) == list(range(99))


async def test_a_cancellation_withdraws_queued_work_and_waits_for_running_work():
    pool, first, done = ThreadPool(1), Blocked(), []

    async def run(work):
        done.append(await pool.run(work))

    async with trio.open_nursery() as nursery:
        nursery.start_soon(run, first)
        await first.wait_begun()
        nursery.start_soon(run, partial(done.append, "queued"))
        await trio.testing.wait_all_tasks_blocked()
        nursery.cancel_scope.cancel()
        first.released.set()
    await pool.wait_idle()
    assert done == [True]


async def test_an_interruption_ends_all_calls_and_the_pool_stays_usable():
    pool, first, done = ThreadPool(1), Blocked(), []

    async def run(work):
        with pytest.raises(TimeoutError):
            await pool.run(work)

    async with trio.open_nursery() as nursery:
        nursery.start_soon(run, first)
        await first.wait_begun()
        nursery.start_soon(run, partial(done.append, "queued"))
        await trio.testing.wait_all_tasks_blocked()
        pool.interrupt(TimeoutError)
    first.released.set()
    assert await pool.run(done.copy) == []


async def test_every_caller_gets_its_own_result_among_abandoned_jobs():
    pool = ThreadPool(3)

    async def call(first):
        for number in range(first, first + 100):
            with trio.move_on_after(number % 7 / 10_000):
                assert await pool.run(partial(abs, number), abandon_on_cancel=True) == number

    async with trio.open_nursery() as nursery:
        for first in range(0, 800, 100):
            nursery.start_soon(call, first)
    together = threading.Barrier(3, timeout=60)
    async with trio.open_nursery() as nursery:
        for _ in range(3):
            nursery.start_soon(pool.run, together.wait)

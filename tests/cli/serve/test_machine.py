"""The process services of the real runtime: task dumps, random bytes and the scheduling policy."""

import os
from concurrent.futures import ThreadPoolExecutor

import trio
import trio.testing

from cli.serve.runtime import BufferedRandom, use_batch_scheduling, waiting_tasks


async def test_a_hung_node_can_report_what_its_tasks_wait_for():
    async def wait_for_godot():
        await trio.sleep_forever()

    root = trio.lowlevel.current_root_task()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(wait_for_godot)
        await trio.testing.wait_all_tasks_blocked()
        reported = await trio.to_thread.run_sync(waiting_tasks, root)
        nursery.cancel_scope.cancel()
    assert any("wait_for_godot" in line and "sleep_forever" in line for line in reported)


def test_random_bytes_are_never_handed_out_twice():
    rng = BufferedRandom()
    with ThreadPoolExecutor(4) as threads:
        drawn = list(threads.map(rng.randbytes, [16, 13, 10_000] * 2000))
    assert [len(one) for one in drawn] == [16, 13, 10_000] * 2000
    assert len({one[:13] for one in drawn}) == len(drawn)


def in_new_thread(work):
    with ThreadPoolExecutor(1) as thread:
        return thread.submit(work).result()


def test_a_scheduling_policy_that_the_operator_has_chosen_is_kept():
    def work():
        os.sched_setscheduler(0, os.SCHED_IDLE, os.sched_param(0))
        use_batch_scheduling()
        return os.sched_getscheduler(0)

    assert in_new_thread(work) == os.SCHED_IDLE

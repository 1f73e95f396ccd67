"""A per-key write lock serializes the writers on one node, so that none fails or starves."""

import pytest
import trio
import trio.testing

from cluster.base.ids import RowKey
from cluster.metadata.write_locks import WriteLocks
from tests.sim.contention import contend
from tests.support.sim.cluster import NODES

ROW = RowKey(b"row")


@pytest.mark.sim
def test_writers_on_one_node_are_serialized_fairly():
    alone, many = contend(1, NODES[:1], seconds=1), contend(24, NODES[:1], seconds=2)
    assert not many.errors
    assert many.percentile(0.99) < 1.5 * 24 * alone.percentile(0.5)


@pytest.mark.long
@pytest.mark.sim
def test_writers_on_several_nodes_make_progress():
    seen = contend(6, NODES, seconds=2)
    assert len(seen.errors) <= len(seen.took) / 100
    assert len(seen.took) > 200


@pytest.mark.sim
def test_clients_of_one_key_make_progress_on_slow_drives_and_networks():
    seen = contend(3, NODES, readers=3, slowness=50, seconds=20)
    assert not seen.errors
    assert len(seen.took) > 50


async def test_write_locks_are_granted_in_order(autojump_clock):
    step_count, order = WriteLocks(), []

    async def write(number):
        await trio.sleep(number)
        assert await step_count.acquire(ROW, 100)
        order.append(number)
        await trio.sleep(10)
        step_count.release(ROW)

    async with trio.open_nursery() as nursery:
        for number in range(5):
            nursery.start_soon(write, number)
    assert order == list(range(5))
    assert step_count.try_acquire(ROW)


async def test_a_waiter_that_times_out_does_not_get_the_lock(autojump_clock):
    step_count = WriteLocks()
    assert await step_count.acquire(ROW, 1)
    assert not await step_count.acquire(ROW, 1)
    with trio.move_on_after(1) as scope:
        await step_count.acquire(ROW, 100)
    assert scope.cancelled_caught  # a cancelled waiter must not get the lock
    step_count.release(ROW)
    assert await step_count.acquire(ROW, 1)


async def test_a_waiter_that_is_cancelled_as_it_gets_the_lock_passes_it_on(autojump_clock):
    """Both happen in one tick if the same scope also cancels the previous holder."""
    step_count, order = WriteLocks(), []

    async def write(number):
        is_ours = await step_count.acquire(ROW, 100)
        order.append((number, is_ours))
        if is_ours:
            step_count.release(ROW)

    assert await step_count.acquire(ROW, 1)
    async with trio.open_nursery() as nursery:
        impatient = trio.CancelScope()

        async def write_impatiently():
            with impatient:
                await write(1)

        nursery.start_soon(write_impatiently)
        await trio.testing.wait_all_tasks_blocked()
        nursery.start_soon(write, 2)
        await trio.testing.wait_all_tasks_blocked()
        impatient.cancel()
        step_count.release(ROW)
    assert order == [(2, True)]
    assert step_count.try_acquire(ROW)

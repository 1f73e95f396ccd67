"""The writers and readers of one key neither fail nor starve each other (ADR 10, ADR 105)."""

from functools import partial

import pytest
import trio
import trio.testing

from cluster.base.ids import RowKey
from cluster.base.supervision import run_together
from cluster.metadata.register_client import RegisterClient
from cluster.metadata.shared_reads import SharedReads
from cluster.metadata.write_locks import WriteLocks
from cluster.register.keys import is_object
from cluster.register.messages import Accept, Prepare
from tests.sim.contention import contend
from tests.sim.seeds import find_violation
from tests.support.drives.memory.drive import MemoryDrive
from tests.support.sim.checkers import ViolationError
from tests.support.sim.cluster import NODES
from tests.support.sim.content import put_request, value_of
from tests.support.sim.mutants import edited, replaced
from tests.support.sim.quiet import quiet_world
from tests.support.sim.run import simulate

ROW = RowKey(b"row")


@pytest.mark.long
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


@pytest.mark.long
@pytest.mark.sim
def test_clients_of_one_key_make_progress_on_slow_drives_and_networks():
    seen = contend(3, NODES, readers=3, slowness=50, seconds=20)
    assert not seen.errors
    assert len(seen.took) > 50


@pytest.mark.sim
@pytest.mark.parametrize(
    "setting",
    [
        {"slowness": 8, "seconds": 1},
        pytest.param({"seconds": 0.5}, marks=pytest.mark.long),
        pytest.param({"commit": 0.024, "seconds": 3}, marks=pytest.mark.long),
    ],
    ids=str,
)
def test_readers_do_not_preempt_the_writers_of_their_key(setting):
    alone, beside = (contend(3, NODES, readers=count, **setting) for count in (0, 60))
    assert not beside.errors
    assert len(beside.took) > 0.7 * len(alone.took)
    assert beside.confirmations <= len(NODES)


@pytest.mark.sim
def test_the_readers_of_an_abandoned_write_share_one_confirmation():
    ballots = set()

    async def main(rng, trace):
        async with quiet_world(rng, trace, delay=0.001, commit=0.01) as (world, bucket):
            writer, reader = (world.processes[node].store for node in NODES[:2])
            reached = [drive for drive in world.drives if world.node_of(drive) == NODES[1]]

            def lose_first_proposal(usual):
                def submit(drive, request, reply):
                    if isinstance(request, Prepare) and is_object(request.row):
                        ballots.add(request.ballot)
                    is_lost = isinstance(request, Accept) and ballots == {request.ballot}
                    return (
                        None if is_lost and drive not in reached else usual(drive, request, reply)
                    )

                return submit

            async def read():
                await trio.sleep(0.1)
                await run_together(*[partial(reader.get, bucket, b"key")] * 30)
                assert len(ballots) == 2

            with replaced(MemoryDrive, "submit", lose_first_proposal):
                await run_together(
                    partial(writer.put, bucket, b"key", put_request((1, 9), rng)), read
                )

    simulate(main, seed=1)


async def read_a_counter(rng, trace):
    """No reader of a counter may see less than any client had seen, or written, before its call."""
    async with quiet_world(rng, trace, delay=0.001, commit=0.001) as (world, bucket):
        stores, newest = [world.processes[node].store for node in NODES], 0

        async def write(numbers):
            nonlocal newest
            for number in numbers:
                await stores[0].put(bucket, b"key", put_request((number, 9), rng))
                newest = max(newest, number)

        async def read(store):
            nonlocal newest
            while (least := newest) < 30:
                number, _ = value_of((await store.get(bucket, b"key")).version.etag)
                if number < least:
                    raise ViolationError(f"an old value was read: {number} after {least}")
                newest = max(newest, number)
                await trio.sleep(rng.uniform(0, 0.01))

        def stalling(usual):
            async def read_newest(*args, ask_all, **options):
                found = await usual(*args, ask_all=ask_all, **options)
                await trio.sleep(ask_all * rng.uniform(0, 0.03))
                return found

            return read_newest

        await write([1])
        with replaced(RegisterClient, "_read_newest", stalling):
            readers = [partial(read, store) for store in stores * 4]
            await run_together(partial(write, range(2, 31)), *readers)


@pytest.mark.sim
def test_a_reader_that_joins_a_read_from_before_its_call_is_caught():
    simulate(read_a_counter, seed=1)
    with edited(SharedReads.run, "series.begun + 1", "series.finished + 1"):
        find_violation(read_a_counter, [1], "an old value was read")


async def test_write_locks_are_granted_in_order_while_the_queue_advances(autojump_clock):
    step_count, order = WriteLocks(), []

    async def write(number):
        await trio.sleep(number)
        assert await step_count.acquire(ROW, 11)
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

"""The buffer budget is never exceeded, is granted in order of arrival, and is released completely."""

from functools import partial

import pytest
import trio
from hypothesis import given, strategies as st

from cluster.objects.buffers import BufferPool, ClientWindow, as_background_work


async def test_waiters_are_served_in_order(autojump_clock: trio.testing.MockClock) -> None:
    pool = BufferPool(100)
    order: list[int] = []

    async def take(number: int, size: int) -> None:
        await trio.sleep(number)
        lease = await pool.lease(size)
        order.append(number)
        await trio.sleep(100)
        lease.release()

    async with trio.open_nursery() as nursery:
        for number, size in enumerate([60, 60, 10, 40]):
            nursery.start_soon(take, number, size)
    # Small requests do not overtake the large one. Those granted together run in any order.
    assert (order[0], sorted(order[1:3]), order[3]) == (0, [1, 2], 3)
    assert pool.used == 0


async def test_a_cancelled_wait_unblocks_the_next(
    autojump_clock: trio.testing.MockClock,
) -> None:
    pool = BufferPool(100)
    held = await pool.lease(40, 10)
    async with trio.open_nursery() as nursery:
        with trio.move_on_after(1):
            nursery.start_soon(pool.reserve, 40)
            await pool.reserve(100)
        await trio.sleep(1)
    assert pool.used == 90
    held.release()
    pool.unreserve(40)
    assert pool.used == 0


def test_a_lease_ends_with_its_last_holder() -> None:
    pool = BufferPool(100)
    lease = pool.try_lease(60, 10)
    assert lease is not None
    lease.hold()
    lease.release()
    assert pool.used == 70
    lease.release()
    assert pool.used == 0


@given(st.lists(st.tuples(st.integers(1, 50), st.integers(0, 5), st.booleans()), max_size=30))
def test_the_budget_is_never_exceeded(requests: list[tuple[int, int, bool]]) -> None:
    async def main() -> None:
        pool = BufferPool(60)

        async def one(size: int, seconds: int, impatient: bool) -> None:
            with trio.move_on_after(2 if impatient else 1000):
                lease = await pool.lease(size)
                try:
                    assert 0 < pool.used <= 60
                    await trio.sleep(seconds)
                finally:
                    lease.release()

        async with trio.open_nursery() as nursery:
            for request in requests:
                nursery.start_soon(one, *request)
        assert pool.used == 0

    trio.run(main, clock=trio.testing.MockClock(autojump_threshold=0))


@pytest.mark.parametrize("size", [1, 100])
async def test_buffers_are_used_again(size: int) -> None:
    pool = BufferPool(400)
    first = await pool.lease(size)
    first.release()
    assert (await pool.lease(size)).buffer.obj is first.buffer.obj


async def test_free_buffers_are_dropped_for_other_uses_of_the_budget() -> None:
    pool = BufferPool(400)
    first = await pool.lease(100)
    first.release()
    await pool.reserve(350)
    pool.unreserve(350)
    assert (await pool.lease(100)).buffer.obj is not first.buffer.obj


async def test_a_buffer_is_not_kept_while_its_bytes_of_the_budget_serve_other_memory() -> None:
    """This happens with a chunk that is not in the page cache."""
    pool = BufferPool(400)
    await pool.reserve(400)
    buffer = pool.take_buffer(100)
    pool.recycle(buffer)
    assert pool.take_buffer(100).obj is not buffer.obj


async def test_free_buffers_can_be_dropped() -> None:
    pool = BufferPool(400)
    first = await pool.lease(100)
    first.release()
    pool.drop_free_buffers()
    assert (await pool.lease(100)).buffer.obj is not first.buffer.obj


async def test_a_buffer_that_a_hung_write_reads_is_not_used_again() -> None:
    pool = BufferPool(400)
    first = await pool.lease(100)
    first.hold()
    first.abandon()
    first.release()
    assert pool.used == 0
    assert (await pool.lease(100)).buffer.obj is not first.buffer.obj


async def test_holders_are_asked_to_release_memory_on_demand_and_the_oldest_first() -> None:
    pool = BufferPool(100)
    held = [await pool.lease(40), await pool.lease(40)]
    asked: list[int] = []

    def let_go(number: int) -> None:
        asked.append(number)
        held[number].release()

    for number in range(2):
        pool.offer(number, partial(let_go, number))
    assert not pool.try_reserve(30)  # reading ahead does not count as demand
    assert not asked
    wanted = await pool.lease(50)
    assert asked == [0]
    more = pool.try_lease(50)
    assert more is not None
    assert asked == [0, 1]
    wanted.release()
    more.release()
    assert pool.used == 0


async def test_a_new_holder_is_asked_to_release_at_once_if_others_wait() -> None:
    pool = BufferPool(100)
    first = await pool.lease(100)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(pool.reserve, 60)
        await trio.testing.wait_all_tasks_blocked()
        pool.offer("first", first.release)
    assert pool.used == 60


async def test_an_unregistered_holder_is_not_asked_to_release() -> None:
    pool = BufferPool(100)
    first = await pool.lease(60)
    pool.offer("first", first.release)
    pool.withdraw("first")
    assert pool.try_lease(60) is None
    first.release()


async def test_memory_can_become_reclaimable_at_a_given_time(
    autojump_clock: trio.testing.MockClock,
) -> None:
    pool = BufferPool(100)
    first = await pool.lease(100)
    pool.offer("first", first.release, since=trio.current_time() + 3)
    assert pool.try_lease(60) is None
    begun = trio.current_time()
    await pool.reserve(60)
    assert trio.current_time() - begun == pytest.approx(3)


async def test_an_offer_that_is_not_due_does_not_hide_a_later_one() -> None:
    pool = BufferPool(100)
    first, second = await pool.lease(50), await pool.lease(50)
    pool.offer(first, first.release, since=trio.current_time() + 600)
    pool.offer(second, second.release)
    assert pool.try_lease(50) is not None


def test_a_fast_client_gets_whole_chunks() -> None:
    pace = ClientWindow(16, 0.25)
    pace.update(16, 0.2)
    assert pace.is_full


def test_a_slow_client_gets_a_buffer_sized_to_its_rate_but_at_least_a_stripe() -> None:
    pace = ClientWindow(16, 0.25)
    pace.update(16, 1.0)
    assert pace.stripes == 4
    pace.update(4, 1000.0)
    assert pace.stripes == 1
    pace.update(0, 0.3)
    assert pace.stripes == 1


def test_the_buffer_of_a_client_that_speeds_up_grows_gradually() -> None:
    pace = ClientWindow(16, 0.25)
    pace.update(16, 60.0)
    seen = []
    while not pace.is_full:
        pace.update(pace.stripes, 0.01)
        seen.append(pace.stripes)
    assert seen == [2, 4, 8, 16]


async def test_free_buffers_are_of_the_sizes_that_are_in_use() -> None:
    """Large PUTs leave buffers that GETs cannot use: these must not pay for new ones each time."""
    pool = BufferPool(100)
    for size in (12, 12, 8, 8):
        leases = [await pool.lease(size) for _ in range(3)]
        known = {id(lease.buffer.obj) for lease in leases}
        for lease in leases:
            lease.release()
    leases = [await pool.lease(8) for _ in range(3)]
    assert {id(lease.buffer.obj) for lease in leases} == known


async def test_clients_and_background_work_take_turns(autojump_clock):
    pool, order = BufferPool(1), []

    async def use(kind):
        await pool.reserve(1)
        order.append(kind)
        await trio.sleep(1)
        pool.unreserve(1)

    async with trio.open_nursery() as nursery:
        for _ in range(6):
            nursery.start_soon(use, "c")
        await trio.sleep(0.5)
        with as_background_work():
            for _ in range(3):
                nursery.start_soon(use, "b")
    assert "".join(order) == "ccbcbcbcc"

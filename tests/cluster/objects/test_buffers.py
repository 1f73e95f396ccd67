"""The pool reuses buffers within its budget, and reclaims those that wait for a slow client."""

from functools import partial
from itertools import count

import pytest
import trio

from cluster.base.requesters import Requester
from cluster.base.supervision import Background
from cluster.objects.buffers import BufferPool, Lease

SOMEBODY = Requester("somebody")
_USERS = count()


@pytest.fixture
async def pool(nursery):
    return BufferPool(100, Background(nursery, pytest.fail))


async def lease(pool, size, beside=0):
    """Leases a buffer for a user who holds no other."""
    user = Requester(str(next(_USERS)))
    await pool.reserve(user, size + beside)
    return Lease(pool, size, beside, partial(pool.unreserve, user, size + beside))


async def test_a_lease_ends_with_its_last_holder(pool):
    held = await lease(pool, 60, 10)
    held.hold()
    held.release()
    assert pool.used == 70
    held.release()
    assert pool.used == 0


@pytest.mark.parametrize("size", [1, 25])
async def test_buffers_are_used_again(pool, size):
    first = await lease(pool, size)
    first.release()
    assert (await lease(pool, size)).buffer.obj is first.buffer.obj


async def test_free_buffers_are_dropped_for_other_uses_of_the_budget(pool):
    first = await lease(pool, 25)
    first.release()
    await pool.reserve(SOMEBODY, 90)
    pool.unreserve(SOMEBODY, 90)
    assert (await lease(pool, 25)).buffer.obj is not first.buffer.obj


async def test_a_buffer_is_not_kept_while_its_bytes_of_the_budget_serve_other_memory(pool):
    """This happens with a chunk that is not in the page cache."""
    await pool.reserve(SOMEBODY, 100)
    buffer = pool.take_buffer(25)
    pool.recycle(buffer)
    assert pool.take_buffer(25).obj is not buffer.obj


async def test_free_buffers_can_be_dropped(pool):
    first = await lease(pool, 25)
    first.release()
    pool.drop_free_buffers()
    assert (await lease(pool, 25)).buffer.obj is not first.buffer.obj


async def test_a_buffer_that_a_hung_write_reads_is_not_used_again(pool):
    first = await lease(pool, 25)
    first.hold()
    first.abandon()
    first.release()
    assert pool.used == 0
    assert (await lease(pool, 25)).buffer.obj is not first.buffer.obj


async def test_free_buffers_are_of_the_sizes_that_are_in_use(pool):
    """Large PUTs leave buffers that GETs cannot use: these must not pay for new ones each time."""
    for size in (12, 12, 8, 8):
        leases = [await lease(pool, size) for _ in range(3)]
        known = {id(held.buffer.obj) for held in leases}
        for held in leases:
            held.release()
    leases = [await lease(pool, 8) for _ in range(3)]
    assert {id(held.buffer.obj) for held in leases} == known


async def test_holders_are_asked_to_release_memory_on_demand_and_the_oldest_first(pool):
    held = [await lease(pool, 40), await lease(pool, 40)]
    asked = []

    def let_go(number):
        asked.append(number)
        held[number].release()

    for number in range(2):
        pool.offer(number, partial(let_go, number))
    assert not pool.try_reserve(SOMEBODY, 30)  # reading ahead does not count as demand
    assert not asked
    await lease(pool, 50)
    assert asked == [0]
    await lease(pool, 50)
    assert asked == [0, 1]


async def test_a_new_holder_is_asked_to_release_at_once_if_others_wait(pool):
    first = await lease(pool, 100)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(pool.reserve, SOMEBODY, 60)
        await trio.testing.wait_all_tasks_blocked()
        pool.offer("first", first.release)
    assert pool.used == 60


async def test_a_withdrawn_offer_is_not_taken_up(autojump_clock, pool):
    first = await lease(pool, 60)
    pool.offer("first", first.release)
    pool.withdraw("first")
    with pytest.raises(trio.TooSlowError), trio.fail_after(1000):
        await lease(pool, 60)


async def test_memory_can_become_reclaimable_at_a_given_time(autojump_clock, pool):
    first = await lease(pool, 100)
    pool.offer("first", first.release, since=3)
    await lease(pool, 60)
    assert trio.current_time() == 3


async def test_an_offer_that_is_not_due_does_not_hide_a_later_one(autojump_clock, pool):
    first, second = await lease(pool, 50), await lease(pool, 50)
    pool.offer(first, first.release, since=600)
    pool.offer(second, second.release)
    await lease(pool, 50)
    assert trio.current_time() == 0


async def test_a_dropped_buffer_takes_no_memory_although_a_request_still_refers_to_it(nursery):
    size = 4 << 20
    pool = BufferPool(4 * size, Background(nursery, pytest.fail))
    held = await lease(pool, size)
    held.buffer[:] = b"x" * size
    held.release()
    pool.drop_free_buffers()
    assert held.buffer == bytes(size)  # as are all pages that the kernel has taken back

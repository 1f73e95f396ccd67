"""A budget is never exceeded, no requester can take it from the others, and those who wait take turns."""

import pytest
import trio
from hypothesis import given, strategies as st
from trio.testing import wait_all_tasks_blocked

from cluster.base.errors import OverloadedError
from cluster.base.fair_budget import MAX_WAITING_KEYS, fixed_budget
from cluster.base.requesters import Requester

GREEDY = Requester("user", "address", "bucket", b"key")


def vary(field, number):
    """Returns a requester that differs from GREEDY in one field."""
    name = str(number)
    return GREEDY._replace(**{field: name.encode() if field == "key" else name})


@pytest.mark.parametrize(
    ("varied", "share", "bystander"),
    [
        (None, 3 / 4, vary("key", "other")),
        ("key", 6 / 7, vary("bucket", "other")),
        ("bucket", 12 / 13, vary("address", "other")),
        ("address", 24 / 25, vary("user", "other")),
    ],
)
async def test_a_group_leaves_room_for_its_neighbor(nursery, varied, share, bystander):
    budget = fixed_budget(1000)
    for number in range(1000):
        nursery.start_soon(budget.acquire, vary(varied, number) if varied else GREEDY, 1)
    await wait_all_tasks_blocked()
    assert budget.used == int(1000 * share)
    assert budget.try_acquire(bystander, 10)


async def use_in_turn(budget, requests):
    """Queues the requests behind one that holds everything, and returns their names in the order of service."""
    order = []

    async def use(name, requester, size, goes_first=False):
        await budget.acquire(requester, size, goes_first=goes_first)
        order.append(name)
        await trio.sleep(1)
        budget.release(requester, size)

    await budget.acquire(GREEDY, 100)
    async with trio.open_nursery() as nursery:
        for request in requests:
            nursery.start_soon(use, *request)
            await wait_all_tasks_blocked()
        budget.release(GREEDY, 100)
    return "".join(order)


@pytest.mark.parametrize("field", Requester._fields)
async def test_requesters_take_turns_however_many_requests_they_have(autojump_clock, field):
    requests = [("g", GREEDY, 1)] * 5 + [("b", vary(field, 1), 1)] * 2
    assert await use_in_turn(fixed_budget(1), requests) == "gbgbggg"


async def test_many_keys_give_a_client_no_more_turns(autojump_clock):
    requests = [("g", vary("key", number), 1) for number in range(4)]
    requests += [("b", vary("address", 1), 1)] * 2
    assert await use_in_turn(fixed_budget(1), requests) == "gbgbgg"


async def test_a_request_goes_first_only_among_those_of_its_client(autojump_clock):
    requests = [("o", vary("address", 1), 1), ("n", vary("key", 1), 1), ("f", GREEDY, 1, True)]
    assert await use_in_turn(fixed_budget(1), requests) == "ofn"


async def test_small_requests_do_not_overtake_a_large_one(nursery):
    budget = fixed_budget(100)
    await budget.acquire(GREEDY, 50)
    nursery.start_soon(budget.acquire, vary("user", 1), 60)
    await wait_all_tasks_blocked()
    assert not budget.try_acquire(vary("user", 2), 1)
    budget.release(GREEDY, 50)
    assert budget.used == 60


async def test_a_cancelled_wait_unblocks_the_next(autojump_clock, nursery):
    budget = fixed_budget(100)
    await budget.acquire(GREEDY, 50)
    nursery.start_soon(budget.acquire, vary("user", 2), 40)
    with trio.move_on_after(1):
        await budget.acquire(vary("user", 1), 100)
    assert (budget.used, budget.has_waiters) == (90, False)


async def test_a_grant_that_meets_a_cancellation_is_returned(nursery):
    budget, scope = fixed_budget(1), trio.CancelScope()

    async def wait():
        with scope:
            await budget.acquire(GREEDY, 1)

    await budget.acquire(GREEDY, 1)
    nursery.start_soon(wait)
    await wait_all_tasks_blocked()
    scope.cancel()
    budget.release(GREEDY, 1)
    await wait_all_tasks_blocked()
    assert budget.used == 0


async def test_a_request_that_cannot_begin_in_time_is_refused(autojump_clock):
    budget = fixed_budget(1)
    await budget.acquire(GREEDY, 1)
    with pytest.raises(OverloadedError):
        await budget.acquire(GREEDY, 1, seconds=7)
    assert (trio.current_time(), budget.has_waiters) == (7, False)


async def test_only_the_client_with_the_long_line_is_refused_at_once(autojump_clock, nursery):
    budget = fixed_budget(1)
    for number in range(1 + MAX_WAITING_KEYS):
        nursery.start_soon(budget.acquire, vary("key", number), 1)
    await wait_all_tasks_blocked()
    for requester, waited in ((GREEDY, 0), (vary("address", 1), 7)):
        with pytest.raises(OverloadedError):
            await budget.acquire(requester, 1, seconds=7)
        assert trio.current_time() == waited


_NAMES = st.sampled_from("ab")
_REQUESTERS = st.builds(Requester, _NAMES, _NAMES, _NAMES, st.sampled_from([b"a", b"b"]))
_REQUESTS = st.tuples(
    _REQUESTERS, st.integers(0, 60), st.integers(0, 5), st.booleans(), st.booleans()
)


@given(st.lists(_REQUESTS, max_size=30))
def test_the_limit_holds_and_every_patient_request_is_served(requests):
    budget = fixed_budget(60)

    async def use(requester, size, seconds, goes_first, is_patient):
        with trio.fail_after(1000) if is_patient else trio.move_on_after(2):
            await budget.acquire(requester, size, goes_first=goes_first)
            try:
                assert size <= budget.used <= 60
                await trio.sleep(seconds)
            finally:
                budget.release(requester, size)

    async def main():
        async with trio.open_nursery() as nursery:
            for request in requests:
                nursery.start_soon(use, *request)

    trio.run(main, clock=trio.testing.MockClock(autojump_threshold=0))
    assert (budget.used, budget.has_waiters) == (0, False)
